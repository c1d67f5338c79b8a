"""A node within this process."""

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
    """Starts a node with its data in a directory, which is made if it is missing.

    Settings are the options of `ringlite serve`, with _ in place of -. Without any the node is
    alone and listens nowhere. It stops at the end of a with block, when neither a variable nor a
    connection refers to it, or with the interpreter.
    """

    def __init__(self, directory: Path, **settings: object) -> None:
        self._native = _process.start(path_of(directory), texts_of(settings))
        weakref.finalize(self, _process.stop_unheard, self._native).atexit = False

    @property
    def address(self) -> str | None:
        """Where it listens, if it does, with the port that the system has chosen in place of 0."""
        return self._native.address()

    def connect(
        self,
        database: str = "main",
        *,
        autocommit: bool = False,
        read_level: ReadLevel = "linearizable",
    ) -> Connection:
        """Opens a database, which is created if there is none.

        The node need not lead: statements go to the leader by themselves. The read level says how
        fresh the rows of a SELECT outside of a transaction have to be.
        """
        return Connection(_native.Session(self._native, database, read_level), self, autocommit)

    def status(self) -> dict[str, Any]:
        """Its id and role, the leader, the members and the databases, as it knows them now."""
        status: dict[str, Any] = json.loads(self._native.status())
        return status

    def wait_for_leader(self, timeout: float = 10.0) -> int:
        """The id of a leader that serves. RetryableError if there is none in so many seconds."""
        return self._native.wait_for_leader(timeout)

    def stop(self) -> None:
        """Stops it and waits for that. If it had stopped by itself, the exception tells why."""
        _process.stop(self._native)

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def path_of(directory: Path) -> str:
    """The one name of a directory, which stays right when the process changes its own."""
    if directory in ("", ":memory:"):
        raise NotSupportedError("a node keeps its data on disk: name a directory")
    return os.path.realpath(directory)


def texts_of(settings: Mapping[str, object]) -> list[tuple[str, str]]:
    """Settings as the command line has them."""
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
