"""Connections and cursors, as specified by PEP 249."""

import functools
import itertools
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal

from . import _errors, _native
from ._errors import ProgrammingError
from ._types import TYPE_CODES, Parameters

ReadLevel = Literal["linearizable", "leader", "local"]
RowFactory = Callable[["Cursor", tuple[Any, ...]], Any]
Column = tuple[str, str | None, None, None, None, None, None]

_statement = functools.lru_cache(maxsize=128)(_native.Statement)
_NO_ROWS: Iterator[tuple[Any, ...]] = iter(())


class Connection:
    """A session in one database, from ringlite.connect or Node.connect.

    Threads may share a connection, and then share its transaction. As a context manager it commits,
    or rolls back after an exception, and stays open.

    Example:
        with connection:
            connection.execute("UPDATE pets SET name = ? WHERE id = ?", ("Rex", 1))
    """

    # So an attribute of sqlite3 that means nothing here, as isolation_level, cannot be set.
    __slots__ = (
        "__weakref__",
        "_lock",
        "_node",
        "_on_close",
        "_session",
        "autocommit",
        "row_factory",
    )

    Warning = _errors.Warning
    Error = _errors.Error
    InterfaceError = _errors.InterfaceError
    DatabaseError = _errors.DatabaseError
    DataError = _errors.DataError
    OperationalError = _errors.OperationalError
    IntegrityError = _errors.IntegrityError
    InternalError = _errors.InternalError
    ProgrammingError = _errors.ProgrammingError
    NotSupportedError = _errors.NotSupportedError

    def __init__(self, session: _native.Session, node: object, autocommit: bool) -> None:
        self.autocommit = autocommit
        """Unless it is set, a transaction begins before an INSERT, REPLACE, UPDATE or DELETE."""
        self.row_factory: RowFactory | None = None
        """What new cursors make of each row, such as ringlite.Row. Without it a row is a tuple."""
        self._session = session
        # A node that nobody refers to stops.
        self._node: object | None = node
        self._on_close: Callable[[], object] | None = None
        self._lock = threading.RLock()

    def _turn(self) -> threading.RLock:
        """Returns the lock that a call holds. After a fork it may never be released."""
        _native.check_process()
        if self._node is None:
            raise ProgrammingError("the connection is closed: open another one")
        return self._lock

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction still needs a commit or rollback."""
        with self._turn():
            return self._session.in_transaction()

    @property
    def position(self) -> str:
        """A position that includes everything that this connection has committed."""
        with self._turn():
            return self._session.position()

    def read_after(self, position: str | None) -> None:
        """Makes reads outside a transaction see every write up to a position from any node.

        They need no leader once this node has applied it. None restores the read level.
        """
        with self._turn():
            self._session.read_after(position)

    def cursor(self) -> "Cursor":
        """Returns a new cursor."""
        with self._turn():
            return Cursor(self)

    def execute(self, sql: str, parameters: Parameters = (), /) -> "Cursor":
        """Calls Cursor.execute on a new cursor."""
        return Cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> "Cursor":
        """Calls Cursor.executemany on a new cursor."""
        return Cursor(self).executemany(sql, parameters)

    def executescript(self, script: str, /) -> "Cursor":
        """Calls Cursor.executescript on a new cursor."""
        return Cursor(self).executescript(script)

    def begin(self) -> None:
        """Starts a write transaction now, so that its reads cannot change before it writes."""
        with self._turn():
            self._session.begin()

    def commit(self) -> None:
        """Commits the transaction, if there is one. On return it is durable on a quorum."""
        with self._turn():
            if self._session.in_transaction():
                self._session.commit()

    def rollback(self) -> None:
        """Rolls back the transaction, if there is one."""
        with self._turn():
            self._session.rollback()

    def interrupt(self) -> None:
        """Cancels the statement that another thread is running on this connection, if any."""
        self._session.interrupt()

    def backup(self, path: str | os.PathLike[str]) -> None:
        """Writes all committed data to a SQLite file, which is created atomically."""
        with self._turn():
            self._session.backup(path)

    def close(self) -> None:
        """Rolls back any open transaction and closes the session. A second call does nothing."""
        try:
            turn = self._turn()
        except ProgrammingError:
            # It is closed, or is the parent's to close.
            return
        with turn:
            self._session.close()
            self._node = None
        if self._on_close:
            self._on_close()

    def __enter__(self) -> "Connection":
        with self._turn():
            return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with self._turn():
            try:
                if kind is None:
                    self.commit()
            finally:
                self.rollback()


class Cursor:
    """Runs statements, and holds all rows of the last one. A with block closes it.

    Example:
        for (name,) in connection.cursor().execute("SELECT name FROM pets"):
            print(name)
    """

    def __init__(self, connection: Connection) -> None:
        self.arraysize = 1
        """How many rows fetchmany gives unless it is told."""
        self.row_factory = connection.row_factory
        """What it makes of each row."""
        self._connection = connection
        self._is_closed = False
        self._lastrowid: int | None = None
        self._forget()

    def _forget(self) -> None:
        # The column names and the rows, until the description is made of them.
        self._result: tuple[tuple[str, ...], list[tuple[Any, ...]]] | None = None
        self._description: tuple[Column, ...] | None = None
        self._rows = _NO_ROWS
        self._rowcount = -1

    def _turn(self) -> threading.RLock:
        if self._is_closed:
            raise ProgrammingError("the cursor is closed: make another one")
        return self._connection._turn()

    @property
    def connection(self) -> Connection:
        """The connection that this cursor belongs to."""
        return self._connection

    @property
    def description(self) -> tuple[Column, ...] | None:
        """The name and the type code of each column; None if the statement has no columns."""
        if self._result is not None:
            self._description, self._result = _describe(*self._result), None
        return self._description

    @property
    def rowcount(self) -> int:
        """The number of rows that the last call inserted, updated or deleted; otherwise -1."""
        return self._rowcount

    @property
    def lastrowid(self) -> int | None:
        """The rowid of execute's last INSERT or REPLACE; None after one with RETURNING."""
        return self._lastrowid

    def execute(self, sql: str, parameters: Parameters = (), /) -> "Cursor":
        """Runs one statement, with a sequence for ? parameters or a mapping for :name."""
        connection = self._connection
        with self._turn():
            self._forget()
            statement = _statement(sql)
            session, autocommit = connection._session, bool(connection.autocommit)
            rowid = None
            if statement.is_query:
                self._result = _, rows = session.query(statement, parameters, autocommit)
                self._rows = iter(rows)
                self._rowcount = len(rows) if statement.changes_rows else -1
            else:
                self._rowcount, rowid = session.execute(statement, parameters, autocommit)
            if statement.inserts:
                self._lastrowid = rowid
        return self

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> "Cursor":
        """Runs an INSERT, REPLACE, UPDATE or DELETE once for each item, and discards its rows.

        With autocommit and no open transaction, all runs form one transaction.
        """
        connection = self._connection
        with self._turn():
            self._forget()
            statement = _statement(sql)
            if not statement.changes_rows:
                raise ProgrammingError(
                    "executemany runs INSERT, REPLACE, UPDATE or DELETE: use execute for others"
                )
            session, autocommit = connection._session, bool(connection.autocommit)
            if autocommit and not connection.in_transaction:
                with connection:
                    connection.begin()
                    changes = session.execute_many(statement, parameters, autocommit)
            else:
                changes = session.execute_many(statement, parameters, autocommit)
            self._rowcount = changes
        return self

    def executescript(self, script: str, /) -> "Cursor":
        """Runs statements until one fails.

        Each commits separately unless the script starts a transaction. Without autocommit, an open
        transaction is committed first.
        """
        with self._turn():
            self._forget()
            if not self._connection.autocommit:
                self._connection.commit()
            self._connection._session.execute_script(script)
        return self

    def fetchone(self) -> Any:
        """Returns the next row, or None after the last one."""
        return next(self._made_rows(), None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Returns up to size rows, or arraysize rows by default."""
        size = self.arraysize if size is None else size
        return list(itertools.islice(self._made_rows(), size))

    def fetchall(self) -> list[Any]:
        """Returns all remaining rows."""
        return list(self._made_rows())

    def _made_rows(self) -> Iterator[Any]:
        # The rows are all here, so that it is enough to know that a turn could be had.
        self._turn()
        if self.row_factory is None:
            return self._rows
        return map(functools.partial(self.row_factory, self), self._rows)

    def setinputsizes(self, sizes: object, /) -> None:
        """Does nothing, as PEP 249 allows."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Does nothing, as PEP 249 allows."""

    def close(self) -> None:
        """Discards the rows. The cursor cannot be used afterwards."""
        self._is_closed = True
        self._description = self.description
        self._rows = _NO_ROWS

    def __iter__(self) -> "Cursor":
        return self

    def __next__(self) -> Any:
        return next(self._made_rows())

    def __enter__(self) -> "Cursor":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _describe(columns: Iterable[str], rows: list[tuple[Any, ...]]) -> tuple[Column, ...] | None:
    """SQLite columns are untyped, so the type code is that of the first non-NULL value."""
    described: list[Column] = []
    for place, name in enumerate(columns):
        codes = (TYPE_CODES[type(row[place])] for row in rows if row[place] is not None)
        described.append((name, next(codes, None), None, None, None, None, None))
    return tuple(described) or None
