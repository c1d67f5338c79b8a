"""A database as SQL text, in the format of sqlite3's iterdump."""

from collections.abc import Callable, Iterator
from typing import Any

from ._errors import NotSupportedError
from ._sql_text import quoted

Select = Callable[[str], list[tuple[Any, ...]]]

# quote() truncates TEXT at a NUL, so TEXT is only marked, with a leading apostrophe.
_VALUE = "CASE typeof({0}) WHEN 'text' THEN '''' || {0} ELSE quote({0}) END"


def dump(select: Select) -> Iterator[str]:
    """Yields the tables with their rows, and then the indexes, triggers and views."""
    schema = select("SELECT type, name, sql FROM sqlite_schema WHERE sql NOT NULL ORDER BY rowid")
    tables = {name: sql for kind, name, sql in schema if kind == "table"}
    if any(sql.startswith("CREATE VIRTUAL TABLE") for sql in tables.values()):
        raise NotSupportedError("iterdump does not support virtual tables: use backup")
    yield "BEGIN TRANSACTION;"
    for name, sql in sorted(tables.items()):
        if not name.startswith("sqlite_"):
            yield f"{sql};"
            yield from _inserts(select, name)
    yield from (f"{sql};" for kind, _, sql in schema if kind != "table")
    if "sqlite_sequence" in tables:
        yield 'DELETE FROM "sqlite_sequence";'
        yield from _inserts(select, "sqlite_sequence")
    yield "COMMIT;"


def _inserts(select: Select, table: str) -> Iterator[str]:
    # table_info omits generated columns, as INSERT does.
    columns = select(f"PRAGMA main.table_info({quoted(table)})")
    values = ", ".join(_VALUE.format(quoted(column[1])) for column in columns)
    for row in select(f"SELECT {values} FROM main.{quoted(table)}"):
        yield f"INSERT INTO {quoted(table)} VALUES({','.join(map(_literal, row))});"


def _literal(value: str | bytes) -> str:
    """Converts a result of _VALUE, which is bytes for TEXT that is not UTF-8."""
    if isinstance(value, bytes) or "\0" in value:
        data = value if isinstance(value, bytes) else value.encode()
        return f"CAST(X'{data[1:].hex().upper()}' AS TEXT)"
    return "'" + value[1:].replace("'", "''") + "'" if value.startswith("'") else value
