"""Connections and cursors, as specified by PEP 249."""

import functools
import itertools
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal

from . import _errors, _native
from ._errors import ProgrammingError
from ._types import TYPE_CODES, Parameters, values_for

ReadLevel = Literal["linearizable", "leader", "local"]
RowFactory = Callable[["Cursor", tuple[Any, ...]], Any]
Column = tuple[str, str | None, None, None, None, None, None]

_statement = functools.lru_cache(maxsize=128)(_native.Statement)


def _hears_signals() -> bool:
    return threading.get_ident() == threading.main_thread().ident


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
            self._session.begin(_hears_signals())

    def commit(self) -> None:
        """Commits the transaction, if there is one. On return it is durable on a quorum."""
        with self._turn():
            if self._session.in_transaction():
                self._session.commit(_hears_signals())

    def rollback(self) -> None:
        """Rolls back the transaction, if there is one."""
        with self._turn():
            self._session.rollback(_hears_signals())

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
        self._description: tuple[Column, ...] | None = None
        self._rows: Iterator[tuple[Any, ...]] = iter(())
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
        with self._turn():
            self._forget()
            statement = _statement(sql)
            values = values_for(statement.parameters, parameters)
            session = self._session_for(statement)
            rowid = None
            if statement.is_query:
                columns, rows = session.query(statement, values, _hears_signals())
                self._description = _describe(columns, rows)
                self._rows = iter(rows)
                self._rowcount = len(rows) if statement.changes_rows else -1
            else:
                self._rowcount, rowid = session.execute(statement, values, _hears_signals())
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
            if connection.autocommit and not connection.in_transaction:
                with connection:
                    connection.begin()
                    changes = self._run_each(statement, parameters)
            else:
                changes = self._run_each(statement, parameters)
            self._rowcount = changes
        return self

    def _run_each(self, statement: _native.Statement, parameters: Iterable[Parameters]) -> int:
        names, hears_signals, changes = statement.parameters, _hears_signals(), 0
        for item in parameters:
            values = values_for(names, item)
            session = self._session_for(statement)
            if statement.is_query:
                changes += len(session.query(statement, values, hears_signals)[1])
            else:
                changes += session.execute(statement, values, hears_signals)[0]
        return changes

    def _session_for(self, statement: _native.Statement) -> _native.Session:
        """The session, in a transaction if the statement needs one."""
        connection = self._connection
        session = connection._session
        if statement.changes_rows and not connection.autocommit and not session.in_transaction():
            session.begin(_hears_signals())
        return session

    def executescript(self, script: str, /) -> "Cursor":
        """Runs statements until one fails.

        Each commits separately unless the script starts a transaction. Without autocommit, an open
        transaction is committed first.
        """
        with self._turn():
            self._forget()
            if not self._connection.autocommit:
                self._connection.commit()
            self._connection._session.execute_script(script, _hears_signals())
        return self

    def fetchone(self) -> Any:
        """Returns the next row, or None after the last one."""
        return next(self, None)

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
        self._rows = iter(())

    def __iter__(self) -> "Cursor":
        return self

    def __next__(self) -> Any:
        return next(self._made_rows())

    def __enter__(self) -> "Cursor":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _describe(columns: list[str], rows: list[tuple[Any, ...]]) -> tuple[Column, ...] | None:
    """SQLite columns are untyped, so the type code is that of the first non-NULL value."""
    described: list[Column] = []
    for place, name in enumerate(columns):
        codes = (TYPE_CODES[type(row[place])] for row in rows if row[place] is not None)
        described.append((name, next(codes, None), None, None, None, None, None))
    return tuple(described) or None
