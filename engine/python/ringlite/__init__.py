"""Embeds Ringlite, a replicated SQLite, with the DB-API 2.0 interface (PEP 249).

connect() starts a node and opens a database. Node and Cluster give more control over the nodes.

Example:
    connection = ringlite.connect("data")
    with connection:
        connection.execute("CREATE TABLE IF NOT EXISTS pets (name TEXT)")
        connection.execute("INSERT INTO pets VALUES (?)", ("Rex",))
"""

from . import _native
from ._cluster import Cluster
from ._connect import connect
from ._connection import Connection, Cursor
from ._errors import (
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
    StoppedError,
    Warning,
)
from ._node import Node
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
    "NUMBER",
    "ROWID",
    "STRING",
    "Binary",
    "Cluster",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "Node",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknownError",
    "ProgrammingError",
    "RetryableError",
    "Row",
    "StoppedError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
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
