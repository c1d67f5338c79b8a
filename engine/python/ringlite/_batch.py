"""Batches: transactions that take one round trip."""

from __future__ import annotations

import bisect
import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from . import _converters, _native
from ._adapters import for_adapters, overridden_types
from ._cursor import Cursor, cached_statement
from ._errors import Error
from ._types import Parameters

if TYPE_CHECKING:
    from ._connection import Connection


class BatchStatement(NamedTuple):
    """A statement for Connection.batch. With changes, it must change exactly that many rows."""

    sql: str
    parameters: Parameters = ()
    changes: int | None = None


BatchItem = str | tuple[str, Parameters] | tuple[str, Parameters, int | None]


def run_batch(connection: Connection, items: Sequence[BatchItem]) -> list[Cursor]:
    """Implements Connection.batch."""
    # A generator could change an item's parameters before they are bound.
    if isinstance(items, str) or not isinstance(items, Sequence):
        raise TypeError(f"a batch is a list of statements, not a {type(items).__name__}")
    given = [BatchStatement(it) if isinstance(it, str) else BatchStatement(*it) for it in items]
    sent: list[tuple[_native.Statement, object, int | None]] = []
    # The place of each given statement among those. A query for its column types may follow it.
    places: list[int] = []
    try:
        for sql, parameters, changes in given:
            places.append(len(sent))
            statement = cached_statement(sql)
            sent.append(
                (statement, for_adapters(parameters) if overridden_types else parameters, changes)
            )
            if _needs_types(connection, statement):
                sent.append((_converters.DECLARED_TYPES, (sql,), None))
    except Error as error:
        error.batch_index = len(places) - 1
        raise
    turn, losses = connection._turn_and_losses()
    with turn:
        connection._session.check_losses(losses)
        if connection._trace is not None:
            for item in given:
                connection._trace.report(item.sql)
        try:
            results = connection._idle_session().batch(sent)
        except Error as error:
            if error.batch_index is not None:
                error.batch_index = bisect.bisect(places, error.batch_index) - 1
            raise
    return [_cursor_of(connection, sent[place][0], results, place) for place in places]


def _needs_types(connection: Connection, statement: _native.Statement) -> bool:
    return bool(connection._detect_types & _converters.PARSE_DECLTYPES) and (
        statement.is_select or (statement.changes_rows and statement.is_query)
    )


def _cursor_of(
    connection: Connection, statement: _native.Statement, results: list[tuple[Any, Any]], place: int
) -> Cursor:
    cursor = Cursor(connection)
    match results[place]:
        case tuple(names), rows:
            declared = None
            if _needs_types(connection, statement):
                _, [(types,)] = results[place + 1]
                declared = json.loads(types)
            cursor._set_rows(statement, names, rows, iter(rows), declared)
        case changes, rowid if statement.changes_rows:
            cursor._rowcount, cursor._lastrowid = changes, rowid if statement.inserts else None
    return cursor
