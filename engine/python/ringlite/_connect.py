"""connect(), the entry point of PEP 249."""

from collections.abc import Callable
from typing import Any, overload

from ._connection import Connection, ReadLevel
from ._errors import ProgrammingError
from ._open import MAIN
from ._settings import Path, warn_if_address


@overload
def connect[C: Connection](
    directory: Path,
    database: str = MAIN,
    *,
    autocommit: bool | int = False,
    read_level: ReadLevel = "linearizable",
    factory: Callable[..., C],
    **options: Any,
) -> C: ...
@overload
def connect(
    directory: Path,
    database: str = MAIN,
    *,
    autocommit: bool | int = False,
    read_level: ReadLevel = "linearizable",
    **options: Any,
) -> Connection: ...
def connect(
    directory: Path,
    database: str = MAIN,
    *,
    autocommit: bool | int = False,
    read_level: ReadLevel = "linearizable",
    factory: Callable[..., Connection] = Connection,
    **options: Any,
) -> Connection:
    """Returns a connection to a database. See Connection for the options.

    With a directory, it starts a Node there, which receives the remaining options. Later calls for
    the same directory share the node, and must pass the same settings and functions or none. The
    node stops when the last of these connections is closed.

    With a URL, ringlite://[user:password@]host[:port][,host...]/database, it connects to a running
    cluster, where the default database is main.db. user, password, credentials, tls_ca, tls_cert
    and tls_key are options or query parameters.
    """
    warn_if_address(directory, options)
    return create(factory, directory, database, autocommit, read_level, options)


def create(
    factory: Callable[..., Connection],
    target: object,
    database: str,
    autocommit: bool | int,
    read_level: ReadLevel,
    options: dict[str, Any],
) -> Connection:
    """Calls a factory without the default arguments, which one written for sqlite3 may not take."""
    if factory is None:
        raise ProgrammingError("factory cannot be None: leave it out")
    if autocommit:
        options["autocommit"] = autocommit
    if read_level != "linearizable":
        options["read_level"] = read_level
    return factory(target, **options) if database is MAIN else factory(target, database, **options)
