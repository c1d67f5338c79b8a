"""Cursors, as specified by PEP 249."""

from __future__ import annotations

import contextlib
import functools
import itertools
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NoReturn, Self

from . import _converters, _native
from ._adapters import for_adapters, overridden_types
from ._errors import DatabaseError, ProgrammingError, RetryableError, exception_for
from ._inlining import inline_excess
from ._sql_text import is_blank
from ._types import TYPE_CODES, Parameters

if TYPE_CHECKING:
    from ._connection import Connection

RowFactory = Callable[["Cursor", tuple[Any, ...]], Any]
OUTCOME_UNKNOWN = 10500
Column = tuple[str, str | None, None, None, None, None, None]

cached_statement = functools.lru_cache(maxsize=128)(_native.Statement)
_CLOSED = "the cursor is closed: make another one"
_NO_ROWS: Iterator[tuple[Any, ...]] = iter(())


class Cursor:
    """Runs statements, and holds the rows of the last one. A with block closes it.

    Example:
        for (name,) in connection.cursor().execute("SELECT name FROM pets"):
            print(name)
    """

    _streams = False
    # In addition to the connection's. The Django backend sets it for each statement.
    _detect_types = 0

    def __init__(self, connection: Connection) -> None:
        self.arraysize = 1
        """How many rows fetchmany gives unless it is told."""
        try:
            self.row_factory = connection.row_factory
            """What it makes of each row."""
        except AttributeError:
            kind = type(connection).__name__
            raise TypeError(f"a cursor needs an initialized connection, not this {kind}") from None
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

    def _turn_and_losses(self) -> tuple[threading.RLock, int]:
        if self._is_closed:
            raise ProgrammingError(_CLOSED)
        return self._connection._turn_and_losses()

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

    def execute(self, sql: str, parameters: Parameters = (), /) -> Self:
        """Runs one statement, with a sequence for ? parameters or a mapping for :name."""
        # Here and in _made_rows, the turn is inlined: a call is measurable in a point read.
        if self._is_closed:
            raise ProgrammingError(_CLOSED)
        connection = self._connection
        turn, session = connection._turn(), connection._session
        losses = session.losses()
        with turn:
            self._forget()
            session.check_losses(losses)
            try:
                statement = cached_statement(sql)
            except DatabaseError:
                if inlined := inline_excess(sql, parameters):
                    sql, parameters = inlined
                    statement = _native.Statement(sql)
                elif is_blank(sql):
                    return self
                else:
                    raise
            if connection._has_only_read and statement.changes_rows:
                connection._has_only_read = False
            autocommit = connection._autocommit
            if connection._trace is not None:
                connection._trace.statement(sql, statement.changes_rows and not autocommit)
            if connection._stream is not None:
                connection._finish_stream()
            if overridden_types:
                parameters = for_adapters(parameters)
            rowid = None
            if not statement.is_query:
                self._rowcount, rowid = session.execute(statement, parameters, autocommit)
            else:
                may_begin = not (
                    statement.is_select or statement.changes_rows or session.in_transaction()
                )
                try:
                    if self._streams or self._detect_types or connection._converts:
                        self._query_with_options(sql, statement, parameters)
                    else:
                        self._result = _, rows = session.query(statement, parameters, autocommit)
                        self._rows = iter(rows)
                        self._rowcount = len(rows) if statement.changes_rows else -1
                except BaseException:
                    # A signal's handler can raise after a BEGIN has succeeded. It may also have
                    # closed the connection.
                    with contextlib.suppress(ProgrammingError):
                        if may_begin and session.in_transaction():
                            session.rollback()
                    raise
            if statement.inserts:
                self._lastrowid = rowid
        return self

    def _query_with_options(
        self, sql: str, statement: _native.Statement, parameters: Parameters
    ) -> None:
        """Runs a query with streaming, converters or a text factory."""
        connection = self._connection
        session, detect_types = connection._session, connection._detect_types | self._detect_types
        autocommit, streams = connection._autocommit, self._streams and statement.is_select
        # Preparing another kind of statement, such as a PRAGMA, can have effects.
        needs_types = detect_types & _converters.PARSE_DECLTYPES and (
            statement.changes_rows or statement.is_select
        )
        # The types are queried last, so that an empty result needs none and a deferred transaction
        # does not start with a read. But a stream occupies the session, and an error after a commit
        # would hide that commit.
        commits = statement.changes_rows and autocommit and not session.in_transaction()
        declared = None
        if needs_types and (streams or commits):
            declared = _converters.declared_types(session, sql)
        if streams:
            names, first, is_complete = session.start_stream(statement, parameters)
            rows = iter(first) if is_complete else connection._open_stream(first)
        else:
            names, first = session.query(statement, parameters, autocommit)
            rows = iter(first)
        if needs_types and first and declared is None:
            declared = _converters.declared_types(session, sql)
        self._set_rows(statement, names, first, rows, declared)

    def _set_rows(
        self,
        statement: _native.Statement,
        names: tuple[str, ...],
        first: list[tuple[Any, ...]],
        rows: Iterator[tuple[Any, ...]],
        declared: Sequence[str | None] | None,
    ) -> None:
        """Makes the rows of a query its result. They start with first."""
        connection = self._connection
        detect_types = connection._detect_types | self._detect_types
        convert = _converters.row_converter(names, declared, detect_types, connection.text_factory)
        if detect_types & _converters.PARSE_COLNAMES:
            names = _converters.without_types(names)
        self._result = names, first
        self._rows = rows if convert is None else map(convert, rows)
        self._rowcount = len(first) if statement.changes_rows else -1

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Self:
        """Runs an INSERT, REPLACE, UPDATE or DELETE once for each item, and discards its rows.

        With autocommit and no open transaction, all runs form one transaction.
        """
        connection = self._connection
        turn, losses = self._turn_and_losses()
        with turn, self._refusing_fetches():
            connection._session.check_losses(losses)
            statement = cached_statement(sql)
            if not statement.changes_rows:
                raise ProgrammingError(
                    "executemany runs INSERT, REPLACE, UPDATE or DELETE: use execute for others"
                )
            connection._has_only_read = False
            session, autocommit = connection._idle_session(), connection._autocommit
            if connection._trace:
                parameters = connection._trace.each(sql, parameters)
            if overridden_types:
                parameters = map(for_adapters, parameters)
            if autocommit and not connection.in_transaction:
                with connection:
                    session.make_transaction_private()
                    connection.begin()
                    if type(parameters) not in (list, tuple):
                        parameters = _in_one_transaction(session, parameters)
                    changes = session.execute_many(statement, parameters, autocommit)
            else:
                changes = session.execute_many(statement, parameters, autocommit)
            self._rowcount = changes
        return self

    @contextlib.contextmanager
    def _refusing_fetches(self) -> Iterator[None]:
        """Discards the result. An iterable that reads it meanwhile would otherwise seem empty."""

        def refuse() -> NoReturn:
            raise ProgrammingError("executemany cannot read its own cursor: use another one")

        self._forget()
        self._rows = iter(refuse, None)
        try:
            yield
        finally:
            self._rows = _NO_ROWS

    def executescript(self, script: str, /) -> Self:
        """Runs statements until one fails.

        Each commits separately unless the script starts a transaction. Without autocommit, an open
        transaction is committed first.
        """
        turn, losses = self._turn_and_losses()
        with turn:
            self._forget()
            self._connection._session.check_losses(losses)
            commits = not self._connection.autocommit and self._connection.in_transaction
            if not self._connection.autocommit:
                self._connection.commit()
            if self._connection._trace:
                self._connection._trace.report(script)
            try:
                self._connection._idle_session().execute_script(script)
            except RetryableError as error:
                if not commits:
                    raise
                message = (
                    "the transaction before the script was committed, so check the data before "
                    f"you run it again; the script failed: {error}"
                )
                raise exception_for("OutcomeUnknown", OUTCOME_UNKNOWN, message) from error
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
        if self._is_closed:
            raise ProgrammingError(_CLOSED)
        # Buffered rows need no lock, and a stream takes it.
        self._connection._turn()
        if self.row_factory is None:
            return self._rows
        return map(functools.partial(self.row_factory, self), self._rows)

    def setinputsizes(self, sizes: object, /) -> None:
        """Does nothing, as PEP 249 allows."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Does nothing, as PEP 249 allows."""

    def close(self) -> None:
        """Discards the rows. The cursor cannot be used afterwards."""
        self._connection._check_thread()
        self._is_closed = True
        self._description = self.description
        self._rows = _NO_ROWS

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return next(self._made_rows())

    def __enter__(self) -> Self:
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


def _in_one_transaction(
    session: _native.Session, items: Iterable[Parameters]
) -> Iterator[Parameters]:
    """Yields the items of an iterable that may end the transaction of its executemany."""
    rollbacks = session.rollback_count()

    def begin_again() -> None:
        if session.rollback_count() != rollbacks:
            raise ProgrammingError(
                "the iterable has rolled back the transaction of its executemany: use another "
                "connection in it"
            )
        session.begin()

    for item in items:
        if not session.in_transaction():
            begin_again()
        yield item
    if not session.in_transaction():
        begin_again()
