"""A module that takes the place of sqlite3 for CPython's tests.

Importing it starts a node in the current directory. It changes only how a connection is opened:

- ":memory:" is a new database of a shared node, and a file name is one database during a test.
- check_same_thread has sqlite3's default.
- create_function, create_aggregate and create_collation move the database to a node of its own,
  which is started with those functions.
"""

import functools
import itertools
import os
import sys
import types
import weakref
from pathlib import Path
from typing import Any

import ringlite

Definition = ringlite.Function | ringlite.Aggregate | ringlite.Collation

node = ringlite.Node("shared")
numbers = itertools.count()
files: dict[bytes, str] = {}
connections: weakref.WeakSet[Connection] = weakref.WeakSet()


class Connection(ringlite.Connection):
    def __init__(self, database: Any, **options: Any) -> None:
        name = f"test-{next(numbers)}"
        if database != ":memory:":
            name = files.setdefault(os.fsencode(database), name)
        options = {"check_same_thread": True, **options}
        super().__init__(node, name, **options)
        self.options = options
        self.definitions: dict[tuple[str, int | None], Definition] = {}
        self.directory: Path | None = None
        connections.add(self)

    def create_function(self, name: str, narg: int, func: Any, deterministic: bool = False) -> None:
        self.define((name, narg), func and ringlite.Function(name, narg, func, deterministic))

    def create_aggregate(self, name: str, n_arg: int, cls: Any) -> None:
        self.define((name, n_arg), cls and ringlite.Aggregate(name, n_arg, cls))

    def create_collation(self, name: str, compare: Any) -> None:  # type: ignore[override]
        self.define((name, None), compare and ringlite.Collation(name, compare))

    def define(self, key: tuple[str, int | None], definition: Definition | None) -> None:
        self.commit()
        if self.directory is None:
            self.directory = Path(f"own-{next(numbers)}")
            self.backup(copy := self.directory.with_suffix(".db"))
            with ringlite.Node(self.directory) as own:
                own.restore("main", copy)
        self.definitions.pop(key, None)
        if definition:
            self.definitions[key] = definition
        self.close()
        super().__init__(self.directory, functions=self.definitions.values(), **self.options)


def end_test() -> None:
    """Closes what a test has left open, and forgets its file names."""
    files.clear()
    for connection in list(connections):
        connection.close()


def install() -> None:
    module = types.ModuleType("sqlite3")
    public = {name: value for name, value in vars(ringlite).items() if not name.startswith("_")}
    connect = functools.partial(ringlite.connect, factory=Connection)
    vars(module).update(public, connect=connect, Connection=Connection)
    sys.modules["sqlite3"] = module
