"""The exceptions of PEP 249, and those that a cluster adds."""

from . import _codes

_CODE_NAMES = {code: name for name, code in vars(_codes).items() if name.startswith("SQLITE_")}


class Warning(Exception):  # noqa: A001, N818 - PEP 249 chooses the name
    """Required by PEP 249, and never raised."""


class Error(Exception):
    """The base class of all Ringlite errors."""

    sqlite_errorcode: int | None = None
    """SQLite's extended result code, where the node or SQLite has refused something."""
    sqlite_errorname: str | None = None
    """The name of that code, or of its primary code if SQLite does not define it."""
    batch_index: int | None = None
    """After Connection.batch, the index of the statement that has failed, if it was one."""


class InterfaceError(Error):
    """Required by PEP 249. As in sqlite3, misuse of this package raises ProgrammingError."""


class DatabaseError(Error):
    """The base class of database errors. It is raised directly for a corrupt database."""


class DataError(DatabaseError):
    """A value or a result is too large."""


class OperationalError(DatabaseError):
    """The statement failed, or the node cannot start."""


class IntegrityError(DatabaseError):
    """A constraint was violated."""


class InternalError(DatabaseError):
    """An internal error in SQLite or the node."""


class ProgrammingError(DatabaseError):
    """Invalid parameters or settings, or use of a closed object."""


class NotSupportedError(DatabaseError):
    """The statement is not allowed, because it is unsafe or cannot be replicated."""


class RetryableError(OperationalError):
    """The call had no effect, and may succeed later: roll back and retry the transaction."""


class OutcomeUnknownError(OperationalError):
    """The write may or may not have been committed. Check the data before you retry."""


class StoppedError(OperationalError):
    """The node has stopped, or was removed from its cluster. The call had no effect."""


class StateLostError(OperationalError):
    """Temporary objects or attached databases were lost. Calls fail until reset_session()."""


class CursorExpiredError(OperationalError):
    """A change stream cannot continue from its cursor: start again with a copy."""


_CODE_STATE_LOST = 11012

_BY_KIND: dict[str, type[Error]] = {
    "Constraint": IntegrityError,
    "Retry": RetryableError,
    "OutcomeUnknown": OutcomeUnknownError,
    "Stopped": StoppedError,
    "Misuse": ProgrammingError,
}

_BY_PRIMARY_CODE: dict[int, type[Error]] = {
    _codes.SQLITE_INTERNAL: InternalError,
    _codes.SQLITE_CORRUPT: DatabaseError,
    _codes.SQLITE_TOOBIG: DataError,
    _codes.SQLITE_MISMATCH: IntegrityError,
    _codes.SQLITE_AUTH: NotSupportedError,
    _codes.SQLITE_RANGE: ProgrammingError,
    _codes.SQLITE_NOTADB: DatabaseError,
}


def exception_for(kind: str, code: int, message: str) -> Error:
    """Returns the exception for an error of the native module."""
    of_kind = StateLostError if code == _CODE_STATE_LOST else _BY_KIND.get(kind)
    error = (of_kind or _BY_PRIMARY_CODE.get(code & 0xFF, OperationalError))(message)
    error.sqlite_errorcode = code
    error.sqlite_errorname = _CODE_NAMES.get(code) or _CODE_NAMES.get(code & 0xFF)
    return error
