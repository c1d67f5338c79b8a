"""Conversion of parameters, and the type objects of PEP 249."""

import datetime
import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from ._adapters import PrepareProtocol, adapt, overridden_types
from ._errors import ProgrammingError

Parameters = Sequence[Any] | Mapping[str, Any]

Date = datetime.date
Time = datetime.time
Timestamp = datetime.datetime
Binary = bytes


def DateFromTicks(ticks: float) -> datetime.date:  # noqa: N802 - PEP 249 chooses the names
    """Returns the local date for a Unix timestamp."""
    return TimestampFromTicks(ticks).date()


def TimeFromTicks(ticks: float) -> datetime.time:  # noqa: N802
    """Returns the local time of day for a Unix timestamp."""
    return TimestampFromTicks(ticks).time()


def TimestampFromTicks(ticks: float) -> datetime.datetime:  # noqa: N802
    """Returns the local date and time for a Unix timestamp."""
    return Timestamp.fromtimestamp(ticks)


class TypeObject:
    """Compares equal to a group of type codes in a cursor's description."""

    def __init__(self, *codes: str) -> None:
        self._codes = codes

    def __eq__(self, other: object) -> bool:
        return other is self or (isinstance(other, str) and other in self._codes)

    def __hash__(self) -> int:
        return hash(self._codes)

    def __repr__(self) -> str:
        return f"<type of {' or '.join(self._codes)}>"


STRING = TypeObject("TEXT")
BINARY = TypeObject("BLOB")
NUMBER = TypeObject("INTEGER", "REAL")
DATETIME = TypeObject("DATETIME")  # No column has this code: SQLite stores times as other types.
ROWID = TypeObject("INTEGER")

TYPE_CODES: dict[type, str] = {str: "TEXT", bytes: "BLOB", int: "INTEGER", float: "REAL"}


def values_for(names: list[str | None], parameters: Parameters) -> list[object]:
    """Returns the values for the named parameters, in order, converted to SQLite types."""
    if isinstance(parameters, Mapping):
        return [_stored(_named(name, parameters)) for name in names]
    if isinstance(parameters, str | bytes) or not hasattr(parameters, "__getitem__"):
        raise ProgrammingError(
            f"parameters are a sequence or a mapping, and no {type(parameters).__name__}: "
            "write a single one as (value,)"
        )
    if len(parameters) != len(names):
        raise ProgrammingError(
            f"the statement takes {len(names)} parameters, and {len(parameters)} were given"
        )
    return [_stored(value) for value in itertools.islice(parameters, len(names))]


def _named(name: str | None, parameters: Mapping[str, Any]) -> object:
    if name is None:
        raise ProgrammingError("a mapping has no value for ?: write :name, or pass a sequence")
    try:
        return parameters[name[1:]]
    except KeyError:
        raise ProgrammingError(f"{name} has no value: add the key {name[1:]!r}") from None


def _stored(value: object) -> object:
    if overridden_types or not (value is None or type(value) in TYPE_CODES):
        value = adapt(value, PrepareProtocol, value)
    if value is None or isinstance(value, (int, str, float, bytes)):
        return value
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    if isinstance(value, datetime.datetime):
        return value.isoformat(" ")
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    raise ProgrammingError(
        f"a parameter of the type {type(value).__name__} cannot be stored: "
        "convert it to int, float, str or bytes, or call register_adapter"
    )
