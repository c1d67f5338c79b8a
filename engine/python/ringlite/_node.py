"""A node in this process."""

import json
import os
from collections.abc import Callable, Iterable
from typing import Any, Literal, overload

from . import _native, _process
from ._changes import Changes
from ._connect import create
from ._connection import Connection, ReadLevel
from ._functions import Definition
from ._open import MAIN
from ._settings import Path, path_of, texts_of

Role = Literal["voter", "standby", "spare"]


def init(directory: Path) -> None:
    """Allows the next node in an empty directory to start a new cluster, like `ringlite init`.

    A node that other machines can reach needs that. Call it once, on an operator's command.
    """
    _native.init(path_of(directory))


class Node(_process.NodeOwner):
    """Starts a node with a data directory, which is created if missing.

    Settings are the options of `ringlite serve`, with _ in place of -. config loads a TOML file.
    By default the node is standalone and does not listen on any port. It stops at the end of a with
    block, when no variable or connection refers to it, or when the interpreter exits.

    functions lists Function, Aggregate and Collation objects. Every node of a cluster needs them.

    Example:
        with ringlite.Node("data", listen="127.0.0.1:9001", busy_timeout="1s") as node:
            connection = node.connect("app")
    """

    def __init__(
        self, directory: Path, *, functions: Iterable[Definition] = (), **settings: object
    ) -> None:
        super().__init__(_process.start(path_of(directory), texts_of(settings), functions))

    @property
    def address(self) -> str | None:
        """The listen address, if any, with the actual port if 0 was requested."""
        return self._native.address()

    @overload
    def connect[C: Connection](
        self,
        database: str = MAIN,
        *,
        autocommit: bool | int = False,
        read_level: ReadLevel = "linearizable",
        factory: Callable[..., C],
        **options: Any,
    ) -> C: ...
    @overload
    def connect(
        self,
        database: str = MAIN,
        *,
        autocommit: bool | int = False,
        read_level: ReadLevel = "linearizable",
        **options: Any,
    ) -> Connection: ...
    def connect(
        self,
        database: str = MAIN,
        *,
        autocommit: bool | int = False,
        read_level: ReadLevel = "linearizable",
        factory: Callable[..., Connection] = Connection,
        **options: Any,
    ) -> Connection:
        """Opens a database, and creates it if it does not exist.

        The node need not be the leader: statements are forwarded automatically. read_level is the
        consistency level for SELECT statements outside a transaction. See Connection for the
        other options.
        """
        return create(factory, self, database, autocommit, read_level, options)

    def changes(self, database: str = "main", start: str = "now") -> Changes:
        """Iterates over the committed changes of the tables in PRAGMA capture_changes.

        start is "now", "oldest", "copy" for the current rows first, or the cursor of a batch.
        """
        return Changes(self, self._native, database, start)

    def wait_for_change(self, database: str, after: str, timeout: float) -> str | None:
        """Waits until a database has changed after a position, and returns a later position.

        Returns None if timeout seconds pass first. Connection.position gives the first position.
        """
        return _native.wait_for_change(self._native, database, after, timeout)

    def status(self) -> dict[str, Any]:
        """Returns the node's id and role, and its view of the leader, members and databases."""
        status: dict[str, Any] = json.loads(self._native.status())
        return status

    def wait_for_leader(self, timeout: float = 10.0) -> int:
        """Returns the leader's id. Raises RetryableError if there is none in timeout seconds."""
        return self._native.wait_for_leader(timeout)

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader, as far as it knows."""
        return self._native.wait_for_leadership(True, 0.0)

    def wait_for_leadership(self, leading: bool, timeout: float) -> bool:
        """Waits until is_leader equals leading. Returns False if timeout seconds pass first."""
        return self._native.wait_for_leadership(leading, timeout)

    def add_member(self, id: int, address: str) -> None:  # noqa: A002 - as in the settings
        """Adds a node to the cluster."""
        self._native.add_member(id, address)

    def remove_member(self, id: int) -> None:  # noqa: A002
        """Removes a node from the cluster."""
        self._native.remove_member(id)

    def assign_role(self, id: int, role: Role | None) -> None:  # noqa: A002
        """Sets a member's role. None returns it to automatic role management."""
        self._native.assign_role(id, role)

    def transfer_leadership(self, id: int = 0) -> None:  # noqa: A002
        """Transfers leadership to a voter. With 0, the leader chooses one."""
        self._native.transfer_leadership(id)

    def restore(self, database: str, path: Path, replace: bool = False) -> None:
        """Creates a database from a SQLite file. With replace, it overwrites an existing one."""
        self._native.restore(database, os.fspath(path), replace)

    def stop(self) -> None:
        """Shuts the node down and waits. Raises the error that stopped it earlier, if any."""
        _process.stop(self._native)

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
