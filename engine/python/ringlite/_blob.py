"""Access to part of a BLOB, with the interface of sqlite3.Blob."""

from __future__ import annotations

import operator
import os
from typing import TYPE_CHECKING, Any, overload

from ._errors import NotSupportedError, OperationalError, ProgrammingError
from ._sql_text import quoted

if TYPE_CHECKING:
    from ._connection import Connection

Buffer = bytes | bytearray | memoryview


class Blob:
    """A value of fixed size, from Connection.blobopen, which is used like a file or a bytearray.

    Each read is a SELECT and each write an UPDATE, which fires triggers, and commits if no
    transaction is open. Only the requested bytes are transferred, but the node loads the whole
    value each time, so use large chunks.
    """

    def __init__(
        self, connection: Connection, name: str, table: str, column: str, row: int, readonly: bool
    ) -> None:
        self._connection = connection
        self._table = f"{quoted(name)}.{quoted(table)}"
        self._column = quoted(column)
        # Unqualified, an unknown name in double quotes could be taken for a string.
        self._value = value = f"{quoted(table)}.{self._column}"
        self._row = operator.index(row)
        self._is_readonly = readonly
        self._is_closed = False
        self._offset = 0
        self._rollbacks = self._count_rollbacks()
        found = connection._query(
            f"SELECT typeof({value}), octet_length({value}), hex('a') FROM {self._table} "
            "WHERE _rowid_ = ?",
            (self._row,),
        )
        if not found:
            raise OperationalError(f"no such rowid: {row}")
        [(self._type, size, letter)] = found
        if self._type not in ("blob", "text"):
            raise OperationalError(f"cannot open a value of type {self._type}: store a BLOB first")
        if letter != "61":
            raise NotSupportedError("blobopen needs a UTF-8 database: use SELECT and UPDATE")
        self._size: int = size
        self._where = f"WHERE _rowid_ = ? AND octet_length({value}) = {size}"

    def _count_rollbacks(self) -> int:
        with self._connection._turn():
            return self._connection._session.rollback_count()

    def _check(self) -> None:
        if self._is_closed:
            raise ProgrammingError("cannot operate on a closed blob: open it again")
        self._connection._turn()

    def _run(self, sql: str, *parameters: object) -> Any:
        rows = self._connection._query(sql, (*parameters, self._row))
        if not rows:
            raise OperationalError("the blob was deleted or resized: open it again")
        return rows[0][0]

    def _read(self, start: int, size: int) -> bytes:
        part = f"substr(CAST({self._value} AS BLOB), ?, ?)"
        return self._run(f"SELECT {part} FROM {self._table} {self._where}", start + 1, size) or b""

    def _write(self, start: int, data: Buffer) -> None:
        if self._is_readonly:
            raise OperationalError("the blob is readonly: open it without that argument")
        if self._rollbacks != self._count_rollbacks():
            # Its row may be gone, and another one may have got the rowid.
            raise OperationalError("a rollback has expired the blob: open it again")
        if data:
            old = f"CAST({self._value} AS BLOB)"
            new = f"CAST(substr({old}, 1, ?) || ? || substr({old}, ?) AS {self._type})"
            sql = f"UPDATE {self._table} SET {self._column} = {new} {self._where} RETURNING 1"
            self._run(sql, start, data, start + len(data) + 1)

    def read(self, length: int = -1, /) -> bytes:
        """Reads up to length bytes at the offset, or all that remain."""
        remaining = len(self) - self._offset
        data = self._read(self._offset, remaining if length < 0 else min(length, remaining))
        self._offset += len(data)
        return data

    def write(self, data: Buffer, /) -> None:
        """Overwrites bytes at the offset."""
        data = memoryview(data).tobytes()
        if len(data) > len(self) - self._offset:
            raise ValueError("data longer than blob length")
        self._write(self._offset, data)
        self._offset += len(data)

    def tell(self) -> int:
        """Returns the offset."""
        self._check()
        return self._offset

    def seek(self, offset: int, origin: int = os.SEEK_SET, /) -> None:
        """Sets the offset, relative to the start, the current offset or the end."""
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._offset, os.SEEK_END: len(self)}
        if origin not in origins:
            raise ValueError("'origin' should be os.SEEK_SET, os.SEEK_CUR, or os.SEEK_END")
        offset = origins[origin] + operator.index(offset)
        if not 0 <= offset <= self._size:
            raise ValueError("offset out of blob range")
        self._offset = offset

    def close(self) -> None:
        """Makes further calls fail."""
        self._is_closed = True

    def __len__(self) -> int:
        self._check()
        return self._size

    def _places(self, key: int | slice) -> range:
        try:
            places = range(len(self))[key]
        except IndexError:
            raise IndexError("Blob index out of range") from None
        return places if isinstance(places, range) else range(places, places + 1)

    @overload
    def __getitem__(self, key: int) -> int: ...
    @overload
    def __getitem__(self, key: slice) -> bytes: ...
    def __getitem__(self, key: int | slice) -> int | bytes:
        places = self._places(key)
        data = self._read(*_span(places))[:: places.step]
        return data if isinstance(key, slice) else data[0]

    def __setitem__(self, key: int | slice, value: Any) -> None:
        places = self._places(key)
        data: Buffer = memoryview(value).tobytes() if isinstance(key, slice) else bytes([value])
        if len(data) != len(places):
            raise IndexError("Blob slice assignment is wrong size")
        start, size = _span(places)
        if places.step != 1:
            merged = bytearray(self._read(start, size))
            merged[:: places.step] = data
            data = merged
        self._write(start, data)

    # Iteration through __getitem__ would run one statement for each byte.
    __iter__ = None

    def __enter__(self) -> Blob:
        self._check()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _span(places: range) -> tuple[int, int]:
    """Returns the start and the size of the bytes from the lowest place to the highest."""
    return (min(places[0], places[-1]), abs(places[-1] - places[0]) + 1) if places else (0, 0)
