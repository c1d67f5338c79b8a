"""Fails if a site has a broken link or anchor, or loads from another host: check_links.py SITE"""

import os
import re
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        # Each URL, and whether the browser loads it without a click.
        self.urls: set[tuple[str, bool]] = set()
        if path.suffix == ".css":
            found = re.findall(r"""(?:url\(|@import (?=["']))["']?([^"')]+)""", path.read_text())
            self.urls.update((url, True) for url in found)
        else:
            self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.update((value, unquote(value)))
            elif value and name in ("href", "src") and tag != "base":
                self.urls.add((value, tag != "a"))


def is_rustdoc_defect(page: Path, url: str) -> bool:
    """rustdoc itself writes dead links: on its help and settings pages, to optional scripts, and
    in text that it copies from the traits of dependencies, which then names no HTML file."""
    is_page = url.startswith("#") or ".html" in url
    return page.parts[0] == "rust" and (len(page.parts) == 2 or not is_page)


def problems(site: Path, pages: dict[Path, Page]) -> Iterator[str]:
    for path, page in pages.items():
        where = path.relative_to(site)
        for url, is_loaded in sorted(page.urls):
            parts = urlsplit(url)
            if parts.scheme or parts.netloc:
                if is_loaded and parts.scheme != "data":
                    yield f"{where} loads {url} from another host"
                continue
            if is_rustdoc_defect(where, url):
                continue
            target = (
                Path(os.path.normpath(path.parent / unquote(parts.path))) if parts.path else path
            )
            anchor = unquote(parts.fragment)
            if "rust/src" in target.as_posix() and anchor[:1].isdigit():
                # rustdoc's script resolves a range of lines.
                anchor = anchor.partition("-")[0]
            if not (target.is_relative_to(site) and target.is_file()):
                yield f"{where}: {url} does not exist"
            elif anchor and target in pages and anchor not in pages[target].anchors:
                yield f"{where}: {url} has no such anchor"


def main(site: Path) -> None:
    pages = {path: Page(path) for path in site.rglob("*") if path.suffix in (".html", ".css")}
    if found := list(problems(site, pages)):
        sys.exit("\n".join(found))
    print(f"checked {sum(len(page.urls) for page in pages.values())} links in {len(pages)} files")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
