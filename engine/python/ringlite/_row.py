"""A row whose values have names."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ._cursor import Cursor


class Row(Sequence[Any]):
    """A row_factory whose rows are indexed by position or by case-insensitive column name.

    Example:
        connection.row_factory = ringlite.Row
        name = connection.execute("SELECT name FROM pets").fetchone()["name"]
    """

    __slots__ = ("_description", "_values")

    def __init__(self, cursor: Cursor, values: tuple[Any, ...]) -> None:
        self._description = cursor.description or ()
        self._values = values

    def keys(self) -> list[str]:
        """Returns the column names."""
        return [column[0] for column in self._description]

    def __getitem__(self, key: int | slice | str) -> Any:
        if not isinstance(key, str):
            return self._values[key]
        for column, value in zip(self._description, self._values, strict=True):
            if column[0].lower() == key.lower():
                return value
        raise IndexError(f"there is no column {key!r}, only {self.keys()}")

    def __len__(self) -> int:
        return len(self._values)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Row):
            return NotImplemented
        return (self.keys(), self._values) == (other.keys(), other._values)

    def __hash__(self) -> int:
        return hash(self._values)

    def __repr__(self) -> str:
        return f"<Row {dict(zip(self.keys(), self._values, strict=True))}>"
