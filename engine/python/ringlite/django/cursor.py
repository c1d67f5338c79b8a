"""A cursor that accepts Django's placeholders."""

import functools
import re
from collections.abc import Iterable, Iterator
from typing import Any

import ringlite

_DETECT_TYPES = ringlite.PARSE_DECLTYPES | ringlite.PARSE_COLNAMES
_PLACEHOLDER = re.compile(r"%(?:%|s|\((\w+)\)s)")


@functools.lru_cache(maxsize=128)
def _translate(sql: str) -> str:
    return _PLACEHOLDER.sub(
        lambda match: f":{match[1]}" if match[1] else "?" if match[0] == "%s" else "%", sql
    )


class SqlWithFields(str):
    """A statement whose result columns all have a Django field, which converts their values."""

    __slots__ = ()


class FormatCursor:
    """Translates %s, %(name)s and %% in statements with parameters."""

    def __init__(self, cursor: ringlite.Cursor) -> None:
        self._cursor = cursor

    def execute(self, sql: str, params: Any = None) -> FormatCursor:
        self._cursor._detect_types = 0 if isinstance(sql, SqlWithFields) else _DETECT_TYPES
        if params is None:
            self._cursor.execute(sql)
        else:
            self._cursor.execute(_translate(sql), params)
        return self

    def executemany(self, sql: str, param_list: Iterable[Any]) -> FormatCursor:
        self._cursor.executemany(_translate(sql), param_list)
        return self

    def __iter__(self) -> Iterator[Any]:
        return self._cursor

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)
