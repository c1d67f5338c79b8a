"""The SQLAlchemy 2 dialect, which create_engine finds by the scheme of the URL.

Example:
    create_engine("ringlite://host1,host2,host3:9001/shop")
    create_engine("ringlite://user:password@/shop?host=host1:9001&host=host2:9002&tls_ca=ca.pem")
    create_engine("ringlite:///shop?directory=data")  # a node within this process
    create_engine("sqlite+ringlite://host/shop?isolation_level=READ+COMMITTED")
"""

import re
from collections.abc import Callable
from typing import Any, cast
from urllib.parse import quote, urlencode

from sqlalchemy import URL, Engine, QueuePool, event, exc, util
from sqlalchemy.dialects.sqlite.base import SQLiteDialect, SQLiteExecutionContext

import ringlite
from ringlite import _url

# The driver's isolation_level records the level of each connection, without a request.
_DRIVER_LEVELS = {"SERIALIZABLE": "DEFERRED", "READ COMMITTED": "IMMEDIATE", "AUTOCOMMIT": None}

# The options of a connection that are not strings. Nodes parse their own settings.
_OPTION_TYPES: dict[str, Callable[[str], object]] = {
    "autocommit": util.asbool,
    "cached_statements": int,
    "check_same_thread": util.asbool,
    "detect_types": int,
    "timeout": float,
    "uri": util.asbool,
}

_FIRST_KEYWORD = re.compile(r"(?:\s|--[^\n]*\n|/\*(?:(?!\*/).)*\*/)*(\w*)", re.DOTALL)
_WRITE_KEYWORD = re.compile(r"\b(?:INSERT|REPLACE(?=\s+INTO)|UPDATE|DELETE)\b", re.IGNORECASE)
_WRITE_PRAGMA = re.compile(r"\b(?:user_version|application_id)\W?\s*[=(]", re.IGNORECASE)
_READS = frozenset({"SELECT", "VALUES", "EXPLAIN", "PRAGMA"})
_FAIL_IN_TRANSACTIONS = frozenset({"VACUUM", "BEGIN", "DETACH"})
_OUTSIDE_TRANSACTIONS = _FAIL_IN_TRANSACTIONS | {"ATTACH", "COMMIT", "END", "ROLLBACK"}

# SQLITE_NOTFOUND and SQLITE_CANTOPEN: the database was dropped, or replaced by a restore.
_DATABASE_GONE = (12, 14)


class RingliteExecutionContext(SQLiteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        return self._dbapi_connection.cursor(stream=True)


class RingliteDialect(SQLiteDialect):
    """SQLite's dialect with transactions that also cover reads, DDL and savepoints.

    Its name remains "sqlite", so that Alembic, with_variant and arguments such as sqlite_where
    apply.
    """

    driver = "ringlite"
    execution_ctx_cls = RingliteExecutionContext
    returns_native_bytes = True
    supports_server_side_cursors = True
    supports_statement_cache = True

    @classmethod
    def import_dbapi(cls) -> Any:
        return ringlite

    @classmethod
    def get_pool_class(cls, url: URL) -> type[QueuePool]:
        return QueuePool

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        event.listen(engine, "checkout", _check_private_state)

    def retrieve_dbapi_version(self, dbapi: Any) -> Any:
        # The type and this method are new in SQLAlchemy 2.1.
        from sqlalchemy.util import VersionInfo

        return VersionInfo(tuple(map(int, re.findall(r"\d+", ringlite.__version__)[:3])))

    def _get_server_version_info(self, connection: Any) -> tuple[int, ...]:
        return ringlite.sqlite_version_info

    def create_connect_args(self, url: URL) -> tuple[list[str], dict[str, Any]]:
        addresses = _addresses(url)
        query = url.difference_update_query(["host"]).query
        settings: dict[str, Any] = {
            key: value if isinstance(value, str) else list(value) for key, value in query.items()
        }
        options = _pop_options(settings)
        if "isolation_level" in settings:
            self._use_isolation_level(str(settings.pop("isolation_level")))
        directory = settings.pop("directory", None)
        if bool(directory) == bool(addresses):
            raise exc.ArgumentError(
                "a Ringlite URL needs either hosts or a data directory: write "
                "ringlite://host1,host2:9001/NAME, ringlite:///NAME?host=host1:9001&host=... "
                "or ringlite:///NAME?directory=PATH"
            )
        if directory:
            return [directory, url.database or "main"], options | settings
        target = _url.build(url.username, url.password, ",".join(addresses), url.database)
        if settings:
            target += "?" + urlencode(settings, doseq=True, quote_via=quote)
        return [target], options

    def _use_isolation_level(self, text: str) -> None:
        """Has the effect of create_engine's argument, which SQLAlchemy reads after the URL."""
        level = _level_name(text)
        if level not in _DRIVER_LEVELS:
            raise exc.ArgumentError(
                "the URL has an invalid value for isolation_level: write SERIALIZABLE, "
                "READ+COMMITTED or AUTOCOMMIT"
            )
        if _level_name(self._on_connect_isolation_level or level) != level:
            raise exc.ArgumentError(
                "the URL and create_engine have different values for isolation_level: remove one"
            )
        self._on_connect_isolation_level = cast("Any", level)

    def connect(self, *cargs: Any, **cparams: Any) -> Any:
        connection = ringlite.connect(*cargs, **cparams)
        connection._validate_reads()
        return connection

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        return list(_DRIVER_LEVELS)

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        is_read_committed = dbapi_connection.isolation_level == _DRIVER_LEVELS["READ COMMITTED"]
        return "READ COMMITTED" if is_read_committed else "SERIALIZABLE"

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        dbapi_connection.isolation_level = _DRIVER_LEVELS[level]

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        return dbapi_conn.isolation_level is None

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        _begin_if_needed(cursor.connection, statement, context)
        cursor.execute(statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, (), context)

    def do_executemany(
        self, cursor: Any, statement: str, parameters: Any, context: Any = None
    ) -> None:
        _begin_if_needed(cursor.connection, statement, context)
        cursor.executemany(statement, parameters)

    def do_commit(self, dbapi_connection: Any) -> None:
        try:
            dbapi_connection.commit()
        except ringlite.IntegrityError:
            # A deferred constraint leaves the transaction open, with the write lock, while
            # SQLAlchemy considers it ended.
            dbapi_connection.rollback()
            raise

    def do_rollback_to_savepoint(self, connection: Any, name: str) -> None:
        """In a lost transaction this would fail, and hide the cause behind a retryable error."""
        if not connection.connection.dbapi_connection._is_aborted():
            cast(Any, super()).do_rollback_to_savepoint(connection, name)

    def is_disconnect(self, e: Exception, connection: Any, cursor: Any) -> bool:
        """A failover is no disconnect: the connection follows the leader after a rollback."""
        if isinstance(e, ringlite.ProgrammingError):
            return connection is not None and _is_closed(connection)
        if isinstance(e, ringlite.OperationalError):
            is_unusable = isinstance(e, ringlite.StoppedError | ringlite.StateLostError)
            return is_unusable or e.sqlite_errorcode in _DATABASE_GONE
        return False


def _check_private_state(connection: ringlite.Connection, _record: Any, _proxy: Any) -> None:
    """Replaces a connection that has lost its temporary objects or attached databases."""
    try:
        connection._check_private_state()
    except ringlite.StateLostError as error:
        raise exc.DisconnectionError(str(error)) from error
    except ringlite.Error:
        # Its first statement reports the cause.
        return


def _level_name(text: str) -> str:
    return " ".join(re.split(r"[\s_+-]+", text.strip())).upper()


def _pop_options(settings: dict[str, Any]) -> dict[str, Any]:
    """Removes a connection's options from a URL's query, and returns them as keyword arguments."""
    options: dict[str, Any] = {"isolation_level": _DRIVER_LEVELS["SERIALIZABLE"]}
    for name in _OPTION_TYPES.keys() & settings.keys():
        try:
            options[name] = _OPTION_TYPES[name](settings.pop(name))
        except (TypeError, ValueError) as error:
            raise exc.ArgumentError(f"the URL has an invalid value for {name}: {error}") from None
    if options.pop("autocommit", False):
        raise exc.ArgumentError(
            "autocommit would not take effect in a URL: write isolation_level=AUTOCOMMIT"
        )
    return options


def _addresses(url: URL) -> list[str]:
    """SQLAlchemy parses only one port, which therefore applies to all hosts before it."""
    hosts = url.host.split(",") if url.host else []
    port = f":{url.port}" if url.port else ""
    addresses = [(f"[{host}]" if ":" in host else host) + port for host in hosts]
    return addresses + list(url.normalized_query.get("host", ()))


def _begin_if_needed(connection: ringlite.Connection, statement: str, context: Any) -> None:
    """Begins at the first statement, which shows whether the write lock is needed."""
    if connection.isolation_level is None:
        return
    if connection.in_transaction and not connection._has_only_read:
        return
    keyword = cast("re.Match[str]", _FIRST_KEYWORD.match(statement))[1].upper()
    is_read = keyword in _READS or (keyword == "WITH" and not _WRITE_KEYWORD.search(statement))
    is_read = is_read and not (keyword == "PRAGMA" and _WRITE_PRAGMA.search(statement))
    is_read = is_read and not _requests_write_lock(context)
    if connection.in_transaction:
        # Applications written for sqlite3 do not expect that a read has begun a transaction.
        if keyword in _FAIL_IN_TRANSACTIONS:
            connection.commit()
        connection._has_only_read = is_read or keyword == "ATTACH"
        return
    connection._has_only_read = is_read
    if keyword in _OUTSIDE_TRANSACTIONS:
        return
    if not is_read:
        connection.begin()
    elif connection.isolation_level == _DRIVER_LEVELS["SERIALIZABLE"]:
        connection.execute("BEGIN DEFERRED")


def _requests_write_lock(context: Any) -> bool:
    if context is None:
        return False
    # The compile state has the final statement, also for Session.get and Session.refresh.
    select = getattr(getattr(context.compiled, "compile_state", None), "statement", None)
    is_for_update = getattr(select, "_for_update_arg", None) is not None
    return is_for_update or bool(context.execution_options.get("ringlite_write_lock"))


def _is_closed(connection: ringlite.Connection) -> bool:
    try:
        connection.cursor().close()
    except ringlite.ProgrammingError:
        return True
    return False
