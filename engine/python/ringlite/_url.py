"""Parses ringlite://[user:password@]host[:port][,host...][/database][?option=value].

Errors never quote the URL: in a malformed one, any part may belong to the password.
"""

import dataclasses
import os
import re
from collections.abc import Mapping
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from ._errors import ProgrammingError

DEFAULT_DATABASE = "main.db"
"""As in the shell, HTTP and Hrana."""

_SCHEME = "ringlite://"
_DEFAULT_PORT = 9001
_OPTIONS = ("user", "password", "credentials", "tls_ca", "tls_cert", "tls_key")
_HOST = re.compile(r"(\[[0-9A-Fa-f:.]+(%25\w+)?\]|[\w.-]+)(:[0-9]+)?", re.ASCII)


@dataclasses.dataclass(frozen=True)
class Remote:
    """A database of a running cluster."""

    addresses: list[str]
    database: str
    options: dict[str, str] = dataclasses.field(repr=False)


def is_url(target: object) -> bool:
    """Whether connect's first argument is a URL."""
    return isinstance(target, str) and target[: len(_SCHEME)].lower() == _SCHEME


def build(user: str | None, password: str | None, hosts: str, database: str | None) -> str:
    """Returns a URL without options. Only the hosts are required."""
    login = quote(user or "", safe="") + (f":{quote(password, safe='')}" if password else "")
    return f"{_SCHEME}{login and login + '@'}{hosts}/{quote(database or '', safe='')}"


def parse(url: str, database: str | None, keywords: Mapping[str, object]) -> Remote:
    """Combines a URL with connect's database and keyword arguments."""
    try:
        addresses, named, pairs = _split(url)
    except ValueError:
        # Raised outside the handler, so that urllib's message is not attached as the context.
        addresses = []
    if not addresses:
        raise ProgrammingError(
            "the URL is invalid: write ringlite://[user:password@]host[:port][,host...]/database, "
            "with IPv6 addresses in brackets and special characters percent-encoded"
        )
    if named and database not in (None, named):
        raise ProgrammingError("the URL and the argument name different databases: remove one")
    options: dict[str, str] = {}
    for name, value in pairs + _keyword_pairs(keywords):
        if name not in _OPTIONS:
            raise ProgrammingError(
                f"the URL has an unknown option: it takes {', '.join(_OPTIONS)}; pass others, such "
                "as timeout, as keyword arguments"
            )
        if options.setdefault(name, value) != value:
            raise ProgrammingError(f"{name} has two different values: remove one")
    return Remote(addresses, named or (DEFAULT_DATABASE if database is None else database), options)


def _split(url: str) -> tuple[list[str], str, list[tuple[str, str]]]:
    # urlsplit rejects a list of hosts with IPv6 addresses, so it gets them one at a time.
    authority, *_ = re.split("[/?]", url[len(_SCHEME) :], maxsplit=1)
    rest = urlsplit("//host" + url[len(_SCHEME) + len(authority) :])
    # These are signs of an unencoded password. urlsplit would silently drop control characters.
    if "@" in rest.path or "#" in url or not url.isprintable():
        raise ValueError
    credentials, _, hosts = authority.rpartition("@")
    user, colon, password = (unquote(part, errors="strict") for part in credentials.partition(":"))
    pairs = [("user", user)] if user else []
    pairs += [("password", password)] if colon else []
    if rest.query:
        pairs += parse_qsl(rest.query, keep_blank_values=True, strict_parsing=True, errors="strict")
    addresses = [_address(host) for host in hosts.split(",")]
    return addresses, unquote(rest.path[1:], errors="strict"), pairs


def _address(host: str) -> str:
    match = _HOST.fullmatch(host)
    if match is None or (port := urlsplit(f"//{host}").port) == 0:
        raise ValueError
    return f"{unquote(match[1])}:{port or _DEFAULT_PORT}"


def _keyword_pairs(keywords: Mapping[str, object]) -> list[tuple[str, str]]:
    pairs = []
    for name, value in keywords.items():
        if name not in _OPTIONS:
            raise ProgrammingError(
                f"{name} is not an option of a connection to a URL: use {', '.join(_OPTIONS)}"
            )
        if isinstance(value, str | os.PathLike):
            pairs.append((name, os.fsdecode(value)))
        elif value is not None:
            raise ProgrammingError(f"{name} must be a string, not {type(value).__name__}")
    return pairs
