"""A database as SQL text, in the format of sqlite3's iterdump."""

from collections.abc import Callable, Iterator
from typing import Any

from ._errors import NotSupportedError
from ._sql_text import quoted

Select = Callable[[str], list[tuple[Any, ...]]]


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
    values = ", ".join(f"quote({quoted(column[1])})" for column in columns)
    for row in select(f"SELECT {values} FROM main.{quoted(table)}"):
        yield f"INSERT INTO {quoted(table)} VALUES({','.join(row)});"
