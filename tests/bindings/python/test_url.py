"""The syntax of URLs, and mistyped ones. Nothing here connects to a cluster."""

import contextlib
import random
import traceback
import warnings
from pathlib import Path
from urllib.parse import quote

import pytest
import ringlite
from ringlite._url import Remote, parse

HOSTS = ["db", "db-1.example", "127.0.0.1", "[::1]", "[2001:db8::7]"]
CHARACTERS = "ab1 :/?#[]@%&=+,;\\\n\0é\U0001f600"


def test_the_parts_round_trip() -> None:
    generator = random.Random(1)

    def text() -> str:
        return "".join(generator.choices(CHARACTERS, k=generator.randint(1, 8)))

    for _ in range(1000):
        hosts = [
            (generator.choice(HOSTS), generator.choice([0, generator.randint(1, 65535)]))
            for _ in range(generator.randint(1, 4))
        ]
        database, user, password, ca = text(), text(), text(), text()
        parts = [quote(part, safe="") for part in (database, user, password, ca)]
        listed = ",".join(f"{host}:{port}" if port else host for host, port in hosts)
        addresses = [f"{host}:{port or 9001}" for host, port in hosts]
        expected = Remote(addresses, database, {"user": user, "password": password, "tls_ca": ca})
        for template in "{1}:{2}@{h}/{0}?tls_ca={3}", "{h}/{0}?user={1}&password={2}&tls_ca={3}":
            assert parse("ringlite://" + template.format(*parts, h=listed), None, {}) == expected
        assert parse(f"ringlite://{listed}", database, expected.options) == expected


def test_an_unencoded_password_is_never_shown() -> None:
    generator = random.Random(2)
    for _ in range(3000):
        password = "".join(generator.choices([*CHARACTERS, "secret", "secret"], k=4))
        for url in f"ringlite://app:{password}@db/x", f"ringlite://db/x?password={password}":
            try:
                shown = repr(parse(url, None, {}))
            except ringlite.ProgrammingError as error:
                shown = "".join(traceback.format_exception(error)) + repr(error.__context__)
            assert "secret" not in shown, url


def test_any_text_is_parsed_or_rejected() -> None:
    generator = random.Random(3)
    for _ in range(3000):
        tail = "".join(generator.choices([*CHARACTERS, *HOSTS, "%ff", "user=", "99999"], k=5))
        with contextlib.suppress(ringlite.ProgrammingError):
            assert parse(f"ringlite://{tail}", None, {}).addresses


def test_defaults_and_keywords() -> None:
    assert parse("RINGLITE://db/", None, {"user": None}) == Remote(["db:9001"], "main.db", {})
    assert parse("ringlite://[fe80::1%252]:7", "a", {}).addresses == ["[fe80::1%2]:7"]
    assert parse("ringlite://db?tls_ca=a", None, {"tls_ca": Path("a")}).options == {"tls_ca": "a"}


def test_mistakes_are_named() -> None:
    cases: list[tuple[str, str | None, dict[str, object], str]] = [
        ("ringlite:///a", None, {}, "invalid"),
        ("ringlite://db,/a", None, {}, "invalid"),
        ("ringlite://db:0", None, {}, "invalid"),
        ("ringlite://db:65536", None, {}, "invalid"),
        ("ringlite://::1", None, {}, "in brackets"),
        ("ringlite://db/a", "b", {}, "different databases"),
        ("ringlite://db?colour=red", None, {}, "unknown option"),
        ("ringlite://db?timeout=5", None, {}, "timeout, as keyword arguments"),
        ("ringlite://db", None, {"shards": 2}, "shards is not an option"),
        ("ringlite://a@db", None, {"user": "b"}, "user has two"),
        ("ringlite://db", None, {"password": 1}, "must be a string"),
    ]
    for url, database, keywords, words in cases:
        with pytest.raises(ringlite.ProgrammingError, match=words):
            parse(url, database, keywords)
    with pytest.raises(ringlite.ProgrammingError, match="needs a directory"):
        ringlite.Node("ringlite://db")


@pytest.mark.parametrize(
    "start", ["http://", "ringlite:/", "ringlites://", " ringlite://", '"ringlite://']
)
def test_a_mistyped_url_creates_no_directory(
    start: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    text = f"{start}app:secret@127.0.0.1:1/shop"
    for call in ringlite.connect, ringlite.Node:
        with pytest.raises(ringlite.ProgrammingError, match=r"ringlite://.*\./") as raised:
            call(text)
        assert "secret" not in str(raised.value)
    assert list(tmp_path.iterdir()) == []
    ringlite.connect(f"./{text}").close()
    ringlite.connect(text).close()


def test_a_new_directory_named_like_an_address_is_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for text in "127.0.0.1:1", "[::1]:1/shop", "app:secret@a:1,b:2/shop":
        with pytest.warns(UserWarning, match="ringlite://") as caught:
            ringlite.connect(text).close()
        [warning] = caught
        assert (warning.filename, "secret" in str(warning.message)) == (__file__, False)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        for text in "127.0.0.1:1", "./127.0.0.1:2", "2026-01-02T03:04:05":
            ringlite.connect(text).close()
        ringlite.connect("127.0.0.1:3", listen="127.0.0.1:0").close()
