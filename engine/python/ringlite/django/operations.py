"""The operations that Django's SQLite backend delegates to the sqlite3 module."""

from collections.abc import Mapping
from typing import Any

from django.db.backends.sqlite3 import operations as sqlite


class DatabaseOperations(sqlite.DatabaseOperations):
    def last_executed_query(self, cursor: Any, sql: str, params: Any) -> str:
        """Formats a statement for the log without a request, which could fail in a failover."""
        if not params:
            return sql
        if isinstance(params, Mapping):
            return sql % {name: _literal(value) for name, value in params.items()}
        return sql % tuple(map(_literal, params))

    def force_group_by(self) -> list[str]:
        return []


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
