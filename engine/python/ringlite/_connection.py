"""Connections, as specified by PEP 249, with the additions of sqlite3."""

import contextlib
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Literal, NoReturn, Self, overload

from . import _errors, _native, _process
from ._batch import BatchItem, run_batch
from ._blob import Blob
from ._constants import LEGACY_TRANSACTION_CONTROL
from ._converters import PARSE_COLNAMES, PARSE_DECLTYPES, Converter
from ._cursor import Cursor, RowFactory
from ._dump import dump
from ._errors import Error, NotSupportedError, ProgrammingError
from ._functions import Definition, callback_threads, check_not_in_callback, is_provided
from ._open import MAIN, open_session
from ._settings import Path
from ._signals import despite_signals
from ._stream import Stream
from ._trace import BEGIN, Trace
from ._types import Parameters

ReadLevel = Literal["linearizable", "leader", "local"]

_ISOLATION_LEVELS = ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")
_remote_connections: weakref.WeakSet[Connection] = weakref.WeakSet()


class Connection:
    """A session in one database, from ringlite.connect or Node.connect.

    Threads may share a connection, and then share its transaction. As a context manager it commits,
    or rolls back after an exception, and stays open.

    isolation_level, detect_types and check_same_thread are as in sqlite3. timeout is the number of
    seconds that a statement waits for the write lock, by default the node's busy_timeout.
    cached_statements is a hint without effect, since the node caches statements.

    Example:
        with connection:
            connection.execute("UPDATE pets SET name = ? WHERE id = ?", ("Rex", 1))
    """

    # So an attribute of sqlite3 that has no effect here cannot be set.
    __slots__ = (
        "__weakref__",
        "_autocommit",
        "_converts",
        "_detect_types",
        "_has_only_read",
        "_is_embedded",
        "_isolation_level",
        "_lock",
        "_node",
        "_on_close",
        "_session",
        "_stream",
        "_text_factory",
        "_thread",
        "_trace",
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

    def __init__(
        self,
        directory: Path | _process.NodeOwner,
        database: str = MAIN,
        *,
        autocommit: bool | int = False,
        read_level: ReadLevel = "linearizable",
        isolation_level: str | None = "",
        timeout: float | None = None,
        detect_types: int = 0,
        check_same_thread: bool = False,
        cached_statements: int = 128,  # noqa: ARG002
        uri: bool = False,
        functions: Iterable[Definition] = (),
        **settings: object,
    ) -> None:
        check_not_in_callback()
        level = _checked_level(isolation_level)
        is_autocommit = bool(autocommit) and autocommit != LEGACY_TRANSACTION_CONTROL
        if is_autocommit and level:
            raise ProgrammingError(f"autocommit contradicts isolation_level={level!r}: remove one")
        if detect_types & ~(PARSE_DECLTYPES | PARSE_COLNAMES):
            raise ProgrammingError("detect_types takes only PARSE_DECLTYPES and PARSE_COLNAMES")
        if uri and str(directory).startswith("file:"):
            raise NotSupportedError("file: URIs are not supported: name a directory")
        opened = open_session(directory, database, read_level, functions, settings)
        self._autocommit = is_autocommit or level is None
        self.row_factory: RowFactory | None = None
        """What new cursors make of each row, such as ringlite.Row. Without it a row is a tuple."""
        self._isolation_level = level
        self._detect_types = detect_types
        # The SQLAlchemy dialect sets it when it begins a transaction for a read.
        self._has_only_read = False
        self.text_factory = str
        self._session = opened.session
        self._stream: weakref.ref[Stream] | None = None
        self._trace: Trace | None = None
        self._is_embedded = not opened.is_remote
        self._thread = threading.get_ident() if check_same_thread else None
        self._lock = threading.RLock()
        # A node that nobody refers to stops. A URL is not kept, since it may hold a password.
        self._node: object | None = directory if self._is_embedded else "remote"
        self._on_close: Callable[[], object] | None = None
        if opened.release:
            self._on_close = release = weakref.finalize(self, opened.release)
            release.atexit = False
        if opened.is_remote:
            _remote_connections.add(self)
        if timeout is not None:
            try:
                self._session.set_timeout(timeout)
            except BaseException:
                Connection.close(self)
                raise

    def _turn(self) -> threading.RLock:
        """Returns the lock that a call holds. After a fork it may never be released."""
        try:
            if self._is_embedded:
                _native.check_process()
        except AttributeError:
            raise ProgrammingError("Base Connection.__init__ not called: call it first") from None
        if callback_threads or self._thread:
            self._check_thread()
        if self._node is None:
            raise ProgrammingError("the connection is closed: open another one")
        return self._lock

    def _turn_and_losses(self) -> tuple[threading.RLock, int]:
        """Also returns the count that check_losses takes once the call holds the lock.

        That fails if another thread has ended a lost transaction during the wait.
        """
        return self._turn(), self._session.losses()

    def _is_aborted(self) -> bool:
        """Whether the transaction has been lost, so that its statements and its commit fail."""
        with self._turn():
            return self._session.is_aborted()

    def _check_private_state(self) -> None:
        """Raises StateLostError after a loss. Without such state this needs no request."""
        with self._turn():
            if self._session.has_private_state():
                self._query("PRAGMA database_list")

    def _check_thread(self) -> None:
        check_not_in_callback()
        if self._thread not in (None, threading.get_ident()):
            raise ProgrammingError(
                "the connection belongs to another thread: open one in this thread, or pass "
                "check_same_thread=False"
            )

    def _validate_reads(self) -> None:
        """Lets a plain BEGIN write after concurrent commits, if its reads are unchanged.

        Remote sessions always do. This starts a new session, so call it right after opening.
        """
        if self._is_embedded:
            self._session.validate_reads()

    def _idle_session(self) -> _native.Session:
        """Returns the session, ready for a statement. The caller holds the lock."""
        if self._stream is not None:
            self._finish_stream()
        return self._session

    def _open_stream(self, first: list[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
        stream = Stream(self._session, self._turn, first)
        weak_self = weakref.ref(self)

        def discard(dropped: object) -> None:
            # The garbage collector must not wait. If this fails, the next call ends the stream.
            connection = weak_self()
            if connection is not None and connection._lock.acquire(blocking=False):
                try:
                    if connection._stream is dropped:
                        with contextlib.suppress(Error):
                            connection._finish_stream()
                finally:
                    connection._lock.release()

        self._stream = weakref.ref(stream, discard)
        return stream

    def _finish_stream(self) -> None:
        """Buffers the rest of the open stream, or discards it if no cursor has it any more."""
        stream = self._stream() if self._stream else None
        self._stream = None
        if stream is None:
            self._session.end_stream()
        else:
            stream.buffer()

    @property
    def autocommit(self) -> bool:
        """If false, a transaction begins before an INSERT, REPLACE, UPDATE or DELETE.

        Turning it on commits. LEGACY_TRANSACTION_CONTROL leaves the choice to isolation_level.
        """
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        with self._turn():
            if value == LEGACY_TRANSACTION_CONTROL:
                value = self._isolation_level is None
            if value:
                Connection.commit(self)
            self._autocommit = bool(value)

    @property
    def isolation_level(self) -> str | None:
        """None in autocommit mode. Setting it to None commits an open transaction.

        Every other level acts as IMMEDIATE.
        """
        return None if self._autocommit else self._isolation_level or ""

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        level = _checked_level(level)
        with self._turn():
            self.autocommit = level is None
            self._isolation_level = level

    @property
    def text_factory(self) -> Converter:
        """Converts the UTF-8 bytes of each TEXT value in later results. The default is str."""
        return self._text_factory

    @text_factory.setter
    def text_factory(self, factory: Converter) -> None:
        self._text_factory = factory
        self._converts = factory is not str or bool(self._detect_types)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction still needs a commit or rollback."""
        with self._turn():
            return self._session.in_transaction()

    @property
    def total_changes(self) -> int:
        """The number of rows that this connection has changed."""
        [(count,)] = self._query("SELECT total_changes()")
        return int(count)

    def _query(self, sql: str, parameters: Parameters = ()) -> list[tuple[Any, ...]]:
        """Runs the package's own SQL, without converters, factories or an implicit BEGIN."""
        turn, losses = self._turn_and_losses()
        with turn:
            self._session.check_losses(losses)
            return self._idle_session().query(_native.Statement(sql), parameters, True)[1]

    @property
    def position(self) -> str:
        """A position that includes everything that this connection has committed."""
        with self._turn():
            return self._idle_session().position()

    def read_after(self, position: str | None) -> None:
        """Makes reads outside a transaction see every write up to a position from any node.

        They need no leader once this node has applied it. None restores the read level.
        """
        with self._turn():
            self._idle_session().read_after(position)

    @overload
    def cursor(self, *, stream: bool = False) -> Cursor: ...
    @overload
    def cursor[C: Cursor](self, factory: Callable[[Any], C], *, stream: bool = False) -> C: ...
    def cursor(self, factory: Callable[[Any], Cursor] = Cursor, *, stream: bool = False) -> Cursor:
        """Returns a new cursor. With stream, it fetches the rows of a SELECT in batches.

        Any other use of the connection first reads the rest of such a result into memory.
        """
        with self._turn():
            cursor = factory(self)
        if not isinstance(cursor, Cursor):
            raise TypeError(f"factory must return a cursor, not {type(cursor).__name__}")
        if stream:
            cursor._streams = True
        return cursor

    def execute(self, sql: str, parameters: Parameters = (), /) -> Cursor:
        """Calls Cursor.execute on a new cursor."""
        return Cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Cursor:
        """Calls Cursor.executemany on a new cursor."""
        return Cursor(self).executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        """Calls Cursor.executescript on a new cursor."""
        return Cursor(self).executescript(script)

    def batch(self, statements: Sequence[BatchItem], /) -> list[Cursor]:
        """Runs statements as one transaction in one round trip, and returns a cursor for each.

        Each is SQL, (sql, parameters) or a BatchStatement. They commit together, exactly once, or
        not at all. An exception has the batch_index of its statement. No transaction may be open.
        """
        return run_batch(self, statements)

    def begin(self) -> None:
        """Starts a write transaction now, so that its reads cannot change before it writes."""
        with self._turn():
            if self._trace:
                self._trace.report(BEGIN)
            session = self._idle_session()
            was_open = session.in_transaction()
            try:
                session.begin()
            except BaseException:
                # A signal's handler can raise after the BEGIN has succeeded.
                if not was_open and session.in_transaction():
                    session.rollback()
                raise

    def commit(self) -> None:
        """Commits the transaction, if there is one. On return it is durable on a quorum."""
        turn, losses = self._turn_and_losses()
        with turn:
            self._session.check_losses(losses)
            if self._idle_session().in_transaction():
                if self._trace:
                    self._trace.report("COMMIT")
                self._session.commit()

    def rollback(self) -> None:
        """Rolls back the transaction, if there is one."""
        with self._turn():
            if self._trace and self._session.in_transaction():
                self._trace.report("ROLLBACK")
            self._idle_session().rollback()

    def reset_session(self) -> None:
        """Rolls back, and starts a new session that has only the PRAGMAs of this one.

        Call it after StateLostError, and then create the temporary objects and attach the databases
        again. It does nothing unless they are lost, since another thread may have called it first.
        """
        with self._turn():
            self._idle_session().reset()

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None) -> None:
        """Passes the text of each statement or script to a callback before it runs.

        Unlike in sqlite3, parameters are not expanded. None ends the tracing.
        """
        with self._turn():
            self._trace = None if trace_callback is None else Trace(self._session, trace_callback)

    def interrupt(self) -> None:
        """Cancels the statement that another thread is running on this connection, if any."""
        self._session.interrupt()

    def backup(self, path: str | os.PathLike[str]) -> None:
        """Writes all committed data to a SQLite file, which is created atomically."""
        with self._turn():
            self._idle_session().backup(os.fspath(path))

    def blobopen(
        self, table: str, column: str, row: int, /, *, readonly: bool = False, name: str = "main"
    ) -> Blob:
        """Opens the value in a column of the row with this rowid."""
        return Blob(self, name, table, column, row, readonly)

    def iterdump(self) -> Iterator[str]:
        """Yields SQL statements that recreate the database.

        Call it within a transaction for a consistent snapshot. Load it with foreign keys off.
        """
        self._turn()
        return dump(self._query)

    def create_function(
        self,
        name: str,
        narg: int,
        func: Callable[..., object] | None,
        *,
        deterministic: bool = False,  # noqa: ARG002
    ) -> None:
        """Accepts a function that the node provides, such as regexp, and never calls func.

        Any other raises NotSupportedError, since statements may run on another node.
        """
        if func is None or not is_provided(self._query, name, narg, is_aggregate=False):
            raise _not_provided(f"function {name} with {narg} arguments")

    def create_aggregate(
        self, name: str, n_arg: int, aggregate_class: Callable[[], object] | None
    ) -> None:
        """Like create_function, for an aggregate such as percentile."""
        if aggregate_class is None or not is_provided(self._query, name, n_arg, is_aggregate=True):
            raise _not_provided(f"aggregate {name} with {n_arg} arguments")

    def create_collation(self, name: str, *_: object, **__: object) -> NoReturn:
        """Raises NotSupportedError, since statements may run on another node."""
        self._turn()
        raise _not_provided(f"collation {name}")

    def set_authorizer(self, *_: object, **__: object) -> NoReturn:
        """Raises NotSupportedError, since statements may run on another node."""
        self._turn()
        raise NotSupportedError(
            "hooks and window functions are not supported, since statements may run on another "
            "node: use permissions, statement_timeout, interrupt() or the extension setting"
        )

    set_progress_handler = create_window_function = set_authorizer

    def close(self) -> None:
        """Rolls back any open transaction and closes the session. A second call does nothing."""
        self._check_thread()
        try:
            turn = self._turn()
        except ProgrammingError:
            # It is closed, or is the parent's to close.
            return
        with turn:
            self._session.close()
            self._stream = None
            self._node = None
        if self._on_close:
            self._on_close()

    def __enter__(self) -> Self:
        with self._turn():
            return self

    @despite_signals
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        turn, losses = self._turn_and_losses()
        with turn:
            if kind is None:
                self._session.check_losses(losses)
            try:
                if kind is None:
                    self.commit()
            finally:
                self.rollback()


def _not_provided(what: str) -> NotSupportedError:
    return NotSupportedError(
        f"a connection cannot define the {what}, because statements run on a node: pass "
        "functions=[ringlite.Function(...)], Aggregate or Collation to Node or connect"
    )


def _checked_level(level: str | None) -> str | None:
    if level is None:
        return None
    if not isinstance(level, str):
        raise TypeError("isolation_level must be str or None")
    if not level.isascii() or str.upper(level) not in _ISOLATION_LEVELS:
        raise ValueError(
            "isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'"
        )
    return str.upper(level)


def _release_connections() -> None:
    """The threads that were using these connections do not exist in the child of a fork."""
    for connection in _remote_connections:
        connection._lock = threading.RLock()
        if connection._session.is_running():
            # Its call never returns, and has left the session in an unknown state.
            connection._node = None


os.register_at_fork(after_in_child=_release_connections)
