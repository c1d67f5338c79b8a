"""The operations that Django's SQLite backend delegates to the sqlite3 module."""

from collections.abc import Mapping
from typing import Any

from django.db.backends.sqlite3 import operations as sqlite
from django.utils.dateparse import parse_date, parse_datetime, parse_time


class DatabaseOperations(sqlite.DatabaseOperations):
    compiler_module = "ringlite.django.compiler"

    def last_executed_query(self, cursor: Any, sql: str, params: Any) -> str:
        """Formats a statement for the log without a request, which could fail in a failover."""
        if not params:
            return sql
        if isinstance(params, Mapping):
            return sql % {name: _literal(value) for name, value in params.items()}
        return sql % tuple(map(_literal, params))

    def force_group_by(self) -> list[str]:
        return []

    # Django's parsers return None for the text of a datetime. Its SQLite backend never passes them
    # one from a column, because sqlite3 has already converted it by the declared type.
    def convert_datefield_value(self, value: Any, expression: Any, connection: Any) -> Any:
        return (parse_date(value) or parse_datetime(value)) if isinstance(value, str) else value

    def convert_timefield_value(self, value: Any, expression: Any, connection: Any) -> Any:
        if not isinstance(value, str):
            return value
        return parse_time(value) or ((moment := parse_datetime(value)) and moment.time())


def _literal(value: object) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, int):
        return str(int(value))
    if isinstance(value, float):
        return repr(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return f"X'{value.hex().upper()}'"
    return "'" + str(value).replace("'", "''") + "'"
