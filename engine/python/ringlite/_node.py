"""A node in this process."""

import datetime
import json
import os
import weakref
from collections.abc import Iterable, Mapping
from typing import Any

from . import _native, _process
from ._connection import Connection, ReadLevel
from ._errors import NotSupportedError, ProgrammingError

Path = str | os.PathLike[str]


class Node:
    """Starts a node with a data directory, which is created if missing.

    Settings are the options of `ringlite serve`, with _ in place of -. Former names, such as
    write_wait for busy_timeout, are also accepted. config loads a TOML file. By default the node
    is standalone and does not listen on any port. It stops at the end of a with block, when no
    variable or connection refers to it, or when the interpreter exits.

    Example:
        with ringlite.Node("data", listen="127.0.0.1:9001", busy_timeout="1s") as node:
            connection = node.connect("app")
    """

    def __init__(self, directory: Path, **settings: object) -> None:
        self._native = _process.start(path_of(directory), texts_of(settings))
        weakref.finalize(self, _process.stop_unheard, self._native).atexit = False

    @property
    def address(self) -> str | None:
        """The listen address, if any, with the actual port if 0 was requested."""
        return self._native.address()

    def connect(
        self,
        database: str = "main",
        *,
        autocommit: bool = False,
        read_level: ReadLevel = "linearizable",
    ) -> Connection:
        """Opens a database, and creates it if it does not exist.

        The node need not be the leader: statements are forwarded automatically. read_level is the
        consistency level for SELECT statements outside a transaction.
        """
        return Connection(_native.Session(self._native, database, read_level), self, autocommit)

    def status(self) -> dict[str, Any]:
        """Returns the node's id and role, and its view of the leader, members and databases."""
        status: dict[str, Any] = json.loads(self._native.status())
        return status

    def wait_for_leader(self, timeout: float = 10.0) -> int:
        """Returns the leader's id. Raises RetryableError if there is none in timeout seconds."""
        return self._native.wait_for_leader(timeout)

    def stop(self) -> None:
        """Shuts the node down and waits. Raises the error that stopped it earlier, if any."""
        _process.stop(self._native)

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def path_of(directory: Path) -> str:
    """Returns a directory's canonical path, which stays valid after a change of directory."""
    if directory in ("", ":memory:"):
        raise NotSupportedError("a node keeps its data on disk: name a directory")
    return os.path.realpath(directory)


def texts_of(settings: Mapping[str, object]) -> list[tuple[str, str]]:
    """Converts settings to their command-line notation."""
    if "isolation_level" in settings:
        raise ProgrammingError("there is no isolation_level: for None pass autocommit=True")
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
