"""Collects the sources of the site for mdBook: collect.py RINGLITE DIRECTORY

DIRECTORY gets the layout of the repository, so links between pages need no change. A link to a
source file or a directory leads to a page that shows it. The navigation follows docs/README.md.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INDEX = Path("docs/README.md")
COMMAND_LINE = Path("docs/reference/command-line.md")
PROJECT_PAGES = [Path(name) for name in ("CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md")]
# Browsers show these as they are.
ASSET_SUFFIXES = {".html", ".json", ".jsonl", ".png"}
# The first two alternatives skip code, which has no links.
LINK = re.compile(r"(?ms)^ *```.*?^ *```|`[^`]*`|\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)]*)?\)")
START_SECONDS_MAX = 60

REFERENCES = """# API references

- Rust: [`ringlite`](rust/ringlite/index.html),
  [`ringlite-client`](rust/ringlite_client/index.html) and
  [`ringlite-sqlx`](rust/ringlite_sqlx/index.html)
- Python: [`ringlite`](python/ringlite.html)
- C: [`ringlite.h`](engine/c/include/ringlite.h)
- HTTP: [the OpenAPI description](openapi.json)

The search does not cover them. The Rust reference has its own, and the Python one is a single page.
"""


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def links(page: Path, text: str) -> list[Path]:
    return [resolve(page, found["path"]) for found in LINK.finditer(text) if found["path"]]


def files_below(directory: Path) -> list[Path]:
    """Without the files that Git ignores, such as installed packages."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", directory]
    names = subprocess.check_output([str(it) for it in command], cwd=ROOT, text=True).split("\0")
    return sorted(Path(name) for name in names if (ROOT / name).is_file())


def entry(page: Path, depth: int = 0) -> str:
    title = re.search(r"(?m)^# (.*)", (ROOT / page).read_text())
    return f"{'  ' * depth}- [{title[1] if title else page}]({page})"


def navigation() -> Iterator[str]:
    """A heading of the index is a part. An item that begins with `Name:` is a group of pages."""
    yield from ["[Ringlite](README.md)", f"[Contents]({INDEX})"]
    seen = {INDEX, *PROJECT_PAGES}
    for block in re.split(r"\n(?=- |## )", (ROOT / INDEX).read_text()):
        if heading := re.match(r"## (.*)", block):
            yield f"# {heading[1]}"
        group = re.match(r"- ([\w ]+):", block)
        if group:
            yield f"- [{group[1]}]()"
        for page in links(INDEX, block):
            if page.suffix == ".md" and page not in seen:
                seen.add(page)
                yield entry(page, depth=1 if group else 0)
            if page == COMMAND_LINE:
                yield "- [All commands and options](commands.md)"
                yield "- [API references](references.md)"
    pages = (it for it in files_below(Path("docs")) if it.suffix == ".md")
    if missing := [str(it) for it in pages if it not in seen]:
        sys.exit(f"add these pages to {INDEX}: {', '.join(missing)}")


def listing(path: Path) -> str:
    """The page for a directory or a source file. It is next to that, with `.md` appended."""
    if (ROOT / path).is_dir():
        files = files_below(path)
        body = "".join(
            f"- [`{it.relative_to(path)}`]({it.relative_to(path.parent)})\n" for it in files
        )
    else:
        language = path.suffix[1:] or "text"
        body = f"``````{language}\n{(ROOT / path).read_text()}\n``````\n"
    return f"# `{path}`\n\n{body}"


class Book:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.added: set[Path] = set()
        self.pages: list[Path] = []
        self.listings: list[Path] = []

    def create(self, path: Path) -> Path:
        (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
        return self.directory / path

    def write_page(self, page: Path, text: str) -> None:
        """Writes a page, and adds the files of the repository to which it links."""

        def follow(link: re.Match[str]) -> str:
            path = resolve(page, link["path"] or "")
            if not link["path"] or ".." in path.parts or not (ROOT / path).exists():
                return link[0]
            relative = os.path.relpath(self.add(path), page.parent)
            return f"]({relative}{link['anchor'] or ''})"

        self.create(page).write_text(LINK.sub(follow, text))

    def add(self, path: Path) -> Path:
        """Adds a file or directory of the repository once, and returns its path in the book."""
        is_asset = path.suffix in ASSET_SUFFIXES and not path.is_relative_to("docs/examples")
        is_listed = path.suffix != ".md" and not is_asset
        page = Path(f"{path}.md") if is_listed else path
        if path in self.added:
            return page
        self.added.add(path)
        if is_listed:
            self.listings.append(path)
            self.write_page(page, listing(path))
        elif path.suffix == ".md":
            self.pages.append(path)
            self.write_page(page, (ROOT / path).read_text())
        else:
            shutil.copy(ROOT / path, self.create(path))
        return page


def describe_commands(ringlite: str, words: list[str]) -> Iterator[str]:
    """The help of a command and its subcommands. Only the top shows the common options."""
    command = ["ringlite", *words]
    text = subprocess.check_output([*command, "--help"], executable=ringlite, text=True, env={})
    if words:
        text = re.sub(r"(?ms)^TLS and authentication:\n.*?(?=^\S|\Z)", "", text)
    heading = "###" if len(words) > 1 else "##"
    yield f"{heading} {' '.join(command)}\n\n```text\n{text.strip()}\n```\n"
    listed = re.search(r"(?ms)^Commands:\n(.*?)^$", text)
    if not listed and f"| `{' '.join(words)}` |" not in (ROOT / COMMAND_LINE).read_text():
        sys.exit(f"add `{' '.join(words)}` to {COMMAND_LINE}")
    for name in re.findall(r"(?m)^  (\S+)", listed[1] if listed else ""):
        if name != "help":
            yield from describe_commands(ringlite, [*words, name])


def fetch_openapi(ringlite: str) -> bytes:
    """The description as a node serves it."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + START_SECONDS_MAX
    with tempfile.TemporaryDirectory() as data:
        command = [ringlite, "serve", data, f"--listen={address}", "--log-level=error"]
        with subprocess.Popen(command, env={}, stdout=subprocess.DEVNULL) as node:
            try:
                while node.poll() is None and time.monotonic() < deadline:
                    try:
                        with direct.open(f"http://{address}/openapi.json", timeout=10) as response:
                            return bytes(response.read())
                    except OSError:
                        time.sleep(0.1)
            finally:
                node.kill()
    sys.exit(f"`{ringlite} serve` did not serve /openapi.json")


def main(ringlite: str, directory: Path) -> None:
    book, summary = Book(directory), list(navigation())
    for path in [Path("README.md"), INDEX, *PROJECT_PAGES]:
        book.add(path)
    book.write_page(Path("references.md"), REFERENCES)
    commands = "\n".join(describe_commands(ringlite, []))
    note = "This is the output of `--help`. The TLS and authentication options apply everywhere."
    book.write_page(Path("commands.md"), f"# All commands and options\n\n{note}\n\n{commands}")
    book.create(Path("openapi.json")).write_bytes(fetch_openapi(ringlite))
    others = sorted(set(book.pages) - set(links(Path(), "\n".join(summary))) - set(PROJECT_PAGES))
    summary += ["# Project", *map(entry, PROJECT_PAGES + others), "- [Source files]()"]
    summary += [f"  - [`{path}`]({path}.md)" for path in sorted(book.listings)]
    book.create(Path("SUMMARY.md")).write_text("\n".join(summary) + "\n")


if __name__ == "__main__":
    main(os.path.abspath(sys.argv[1]), Path(sys.argv[2]))
