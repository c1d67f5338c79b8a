"""Converters and text factories, which convert the values of a result."""

import datetime
import json
import re
from collections.abc import Callable, Sequence
from typing import Any

from . import _native
from ._errors import RetryableError

PARSE_DECLTYPES = 1
PARSE_COLNAMES = 2

Converter = Callable[[bytes], Any]
Values = tuple[Any, ...]

converters: dict[str, Converter] = {}

# The subquery makes SQLite reload the schema if another session has changed it.
DECLARED_TYPES = _native.Statement(
    "SELECT ringlite_declared_types(?) WHERE (SELECT 1 FROM sqlite_schema LIMIT 0) IS NULL"
)
_TYPE_IN_NAME = re.compile(r"\[([^\[\]]*)\]")
_FIRST_WORD = re.compile("[^ (]*")


def register_converter(name: str, converter: Converter, /) -> None:
    """Makes connections with detect_types pass values of this type, as bytes, to converter."""
    converters[name.upper()] = converter


def declared_types(session: _native.Session, sql: str) -> list[str | None]:
    """Returns each result column's declared type. Any client may alter it, so it is not cached."""
    _, [(text,)] = session.query(DECLARED_TYPES, (sql,), True)
    types: list[str | None] = json.loads(text)
    return types


def without_types(names: Sequence[str]) -> tuple[str, ...]:
    """Removes the type from each column name of the form "name [type]"."""
    return tuple(
        name.partition("[")[0].removesuffix(" ") if "[" in name else name for name in names
    )


def row_converter(
    names: Sequence[str],
    declared: Sequence[str | None] | None,
    detect_types: int,
    text_factory: Converter,
) -> Callable[[Values], Values] | None:
    """Returns the function that converts a row, or None if no value would change."""
    if declared is not None and len(declared) != len(names):
        raise RetryableError("the schema changed during the statement: run it again")
    chosen = [
        _converter(name if detect_types & PARSE_COLNAMES else "", declared and declared[place])
        for place, name in enumerate(names)
    ]
    if text_factory is str and all(converter is None for converter in chosen):
        return None

    def convert(value: object, converter: Converter | None) -> object:
        if converter is not None:
            # As in sqlite3, an empty value is None too.
            data = value if value is None or isinstance(value, bytes) else str(value).encode()
            return converter(data) if data else None
        if text_factory is not str and isinstance(value, str):
            return text_factory(value.encode())
        return value

    return lambda row: tuple(map(convert, row, chosen, strict=False))


def _converter(name: str, declared: object) -> Converter | None:
    if (match := _TYPE_IN_NAME.search(name)) and match[1].upper() in converters:
        return converters[match[1].upper()]
    if isinstance(declared, str) and (match := _FIRST_WORD.match(declared)):
        return converters.get(match[0].upper())
    return None


def _date(data: bytes) -> datetime.date:
    return datetime.date(*map(int, data.split(b"-")))


def _timestamp(data: bytes) -> datetime.datetime:
    date, time = data.split(b" ")
    whole, _, fraction = time.partition(b".")
    hour, minute, second = map(int, whole.split(b":"))
    microsecond = int(fraction[:6].ljust(6, b"0"))
    return datetime.datetime.combine(_date(date), datetime.time(hour, minute, second, microsecond))


register_converter("date", _date)
register_converter("timestamp", _timestamp)
