"""The exceptions of PEP 249, and those that a cluster adds."""


class Warning(Exception):  # noqa: A001, N818 - PEP 249 chooses the name
    """PEP 249 asks for it. Nothing raises it."""


class Error(Exception):
    """Any error of Ringlite."""

    sqlite_errorcode: int | None = None
    """SQLite's extended result code, where the node or SQLite has refused something."""


class InterfaceError(Error):
    """PEP 249 asks for it. A wrong use of this package is a ProgrammingError, as in sqlite3."""


class DatabaseError(Error):
    """An error of the database. One of no other class says that its file is damaged."""


class DataError(DatabaseError):
    """A value or a result is too large."""


class OperationalError(DatabaseError):
    """The statement cannot be done, or the node cannot start."""


class IntegrityError(DatabaseError):
    """A row breaks a constraint."""


class InternalError(DatabaseError):
    """Something is wrong within SQLite or the node."""


class ProgrammingError(DatabaseError):
    """The call is wrong: its parameters, a setting, or what it is called on is closed."""


class NotSupportedError(DatabaseError):
    """A node does not allow the statement, as it would not be replicated or would do harm."""


class RetryableError(OperationalError):
    """Nothing was done, and the same may succeed later: roll back, and run all of it again."""


class OutcomeUnknownError(OperationalError):
    """It may be committed or not. Look at the data before you run it again."""


class StoppedError(OperationalError):
    """The node has stopped, or was removed from its cluster. Nothing was done."""


_BY_KIND: dict[str, type[Error]] = {
    "Constraint": IntegrityError,
    "Retry": RetryableError,
    "OutcomeUnknown": OutcomeUnknownError,
    "Stopped": StoppedError,
    "Misuse": ProgrammingError,
}

_BY_PRIMARY_CODE: dict[int, type[Error]] = {
    2: InternalError,  # SQLITE_INTERNAL
    11: DatabaseError,  # SQLITE_CORRUPT
    18: DataError,  # SQLITE_TOOBIG
    20: IntegrityError,  # SQLITE_MISMATCH
    23: NotSupportedError,  # SQLITE_AUTH
    25: ProgrammingError,  # SQLITE_RANGE
    26: DatabaseError,  # SQLITE_NOTADB
}


def exception_for(kind: str, code: int, message: str) -> Error:
    """Makes the exception for an error of the native module."""
    error = (_BY_KIND.get(kind) or _BY_PRIMARY_CODE.get(code & 0xFF, OperationalError))(message)
    error.sqlite_errorcode = code
    return error
