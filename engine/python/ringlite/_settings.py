"""A node's directory and settings, in the notation of the command line."""

import datetime
import os
import re
import warnings
from collections.abc import Iterable, Mapping

from ._errors import NotSupportedError, ProgrammingError
from ._url import is_url

Path = str | os.PathLike[str]

_LIKE_URL = re.compile(r"[^/]{2,}:/.*", re.DOTALL)
_LIKE_ADDRESS = re.compile(r"\s*([^/]*[@,])?([\w.-]+|\[[^/]+\]):[0-9]{1,5}(/.*)?")
_LISTEN_SETTINGS = frozenset({"listen", "cluster", "config"})
# Messages do not quote the text, which may contain a password.
_REMEDIES = (
    "for a cluster, call connect with ringlite://host:port/database; for a local directory, start "
    "its name with ./"
)


def path_of(directory: Path) -> str:
    """Returns a directory's canonical path, which stays valid after a change of directory."""
    if directory in ("", ":memory:"):
        raise NotSupportedError("a node keeps its data on disk: name a directory")
    if is_url(directory):
        raise ProgrammingError("a node needs a directory: pass a URL to ringlite.connect")
    if _is_new_and_like(_LIKE_URL, directory):
        raise ProgrammingError(f"the directory does not exist and looks like a URL: {_REMEDIES}")
    return os.path.realpath(directory)


def warn_if_address(directory: Path, settings: Mapping[str, object]) -> None:
    """Warns connect's caller. A node that listens may well be named after its address."""
    if _LISTEN_SETTINGS.isdisjoint(settings) and _is_new_and_like(_LIKE_ADDRESS, directory):
        warnings.warn(
            f"creating a local database in a directory that looks like an address: {_REMEDIES}",
            stacklevel=3,
        )


def _is_new_and_like(pattern: re.Pattern[str], directory: Path) -> bool:
    is_like = isinstance(directory, str) and pattern.fullmatch(directory) is not None
    return is_like and not os.path.isdir(directory)


def texts_of(settings: Mapping[str, object]) -> list[tuple[str, str]]:
    """Converts settings to their command-line notation."""
    if "isolation_level" in settings:
        raise ProgrammingError("isolation_level belongs to a connection: pass it to connect")
    texts = []
    for name, value in settings.items():
        if value is None:
            raise ProgrammingError(f"{name} cannot be None: leave it out")
        several = value if name == "extension" and isinstance(value, list | tuple) else [value]
        texts += [(name.replace("_", "-"), _text(one)) for one in several]
    return texts


def _text(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str | bytes | os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, datetime.timedelta):
        return f"{value // datetime.timedelta(microseconds=1)}us"
    if isinstance(value, Mapping):
        return ",".join(f"{key}={item}" for key, item in value.items())
    if isinstance(value, Iterable):
        return ",".join(map(_text, value))
    return str(value)
