"""The change stream of a database."""

import math
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Literal

from . import _codes, _native
from ._errors import CursorExpiredError, Error


@dataclass(frozen=True)
class Change:
    """A changed row, or a schema change. For the latter, sql has the statement to run on a copy."""

    op: Literal["insert", "update", "delete", "schema"]
    table: str
    key: dict[str, Any] | None = None
    """The primary key before the change, or of the inserted row. Without one, the rowid."""
    rowid: int | None = None
    """The rowid after the change, or of the deleted row."""
    old: dict[str, Any] | None = None
    new: dict[str, Any] | None = None
    sql: str | None = None


@dataclass(frozen=True)
class ChangeBatch:
    """Changes of one committed transaction, in order. A large transaction has several batches."""

    cursor: str | None
    """Resumes the stream after this batch. Of an initial copy, only the last batch has one."""
    transaction: int
    time: datetime
    last: bool
    """Whether the transaction ends with this batch."""
    changes: list[Change]
    original_cursor: str | None = None
    """The cursor that the batch had when it committed. A restore changes only cursor."""


class Changes:
    """An endless iterator of ChangeBatch, from Node.changes. Use it in one thread at a time."""

    def __init__(self, owner: object, node: _native.Node, database: str, start: str) -> None:
        self._owner = owner
        try:
            self._native = _native.Changes(node, database, start)
        except Error as error:
            raise _specific(error) from None

    @property
    def cursor(self) -> str | None:
        """The position after the last returned batch. None until a "copy" start is complete."""
        return self._native.cursor()

    def poll(self, timeout: float) -> ChangeBatch | None:
        """Returns the next batch, or None if there is none in timeout seconds.

        Raises RetryableError while the node has been cut off from its cluster for 10 s.
        """
        try:
            batch = self._native.next(timeout)
        except Error as error:
            raise _specific(error) from None
        if batch is None:
            return None
        (cursor, original), transaction, milliseconds, last, changes = batch
        time = datetime.fromtimestamp(milliseconds / 1000, UTC)
        converted = [Change(**it) for it in changes]
        return ChangeBatch(cursor, transaction, time, last, converted, original)

    def __iter__(self) -> Changes:
        return self

    def __next__(self) -> ChangeBatch:
        while (batch := self.poll(math.inf)) is None:
            pass
        return batch


def _specific(error: Error) -> Error:
    """A stream has no parameters, so SQLITE_RANGE can only refer to its cursor."""
    if error.sqlite_errorcode != _codes.SQLITE_RANGE:
        return error
    return CursorExpiredError(*error.args)
