"""Embeds Ringlite, a replicated SQLite, with the DB-API 2.0 interface (PEP 249).

connect() opens a database of an embedded node, or of a running cluster at a ringlite:// URL. Node
and Cluster give more control over embedded nodes.

Example::

    connection = ringlite.connect("data")
    with connection:
        connection.execute("CREATE TABLE IF NOT EXISTS pets (name TEXT)")
        connection.execute("INSERT INTO pets VALUES (?)", ("Rex",))
"""

from . import _native
from ._adapters import PrepareProtocol, adapt, adapters, register_adapter
from ._batch import BatchStatement
from ._blob import Blob
from ._changes import Change, ChangeBatch, Changes
from ._cluster import Cluster
from ._codes import *  # noqa: F403
from ._connect import connect
from ._connection import Connection
from ._constants import *  # noqa: F403
from ._constants import LEGACY_TRANSACTION_CONTROL
from ._converters import PARSE_COLNAMES, PARSE_DECLTYPES, converters, register_converter
from ._cursor import Cursor
from ._errors import (
    CursorExpiredError,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    OutcomeUnknownError,
    ProgrammingError,
    RetryableError,
    StateLostError,
    StoppedError,
    Warning,
)
from ._functions import Aggregate, Collation, Function
from ._native import complete_statement
from ._node import Node, init
from ._row import Row
from ._types import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    Date,
    DateFromTicks,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
)

__all__ = [
    "BINARY",
    "DATETIME",
    "LEGACY_TRANSACTION_CONTROL",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "Aggregate",
    "BatchStatement",
    "Binary",
    "Blob",
    "Change",
    "ChangeBatch",
    "Changes",
    "Cluster",
    "Collation",
    "Connection",
    "Cursor",
    "CursorExpiredError",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "Function",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "Node",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknownError",
    "PrepareProtocol",
    "ProgrammingError",
    "RetryableError",
    "Row",
    "StateLostError",
    "StoppedError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "adapt",
    "adapters",
    "apilevel",
    "complete_statement",
    "connect",
    "converters",
    "init",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
]

__version__ = _native.VERSION
apilevel = "2.0"
paramstyle = "qmark"
threadsafety = 2
sqlite_version = _native.sqlite_version()
sqlite_version_info = tuple(map(int, sqlite_version.split(".")))

# Tracebacks and pickles name an exception as its users do.
for _name in __all__:
    if _name.endswith("Error"):
        globals()[_name].__module__ = __name__
