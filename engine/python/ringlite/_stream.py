"""The rows of a SELECT, fetched in batches."""

import collections
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from . import _native
from ._errors import Error, OperationalError


class Stream:
    """An iterator over a result whose end the session has not yet received."""

    def __init__(
        self,
        session: _native.Session,
        turn: Callable[[], AbstractContextManager[object]],
        rows: list[tuple[Any, ...]],
    ) -> None:
        self.is_open = True
        self._session = session
        self._turn = turn
        self._rows = collections.deque(rows)
        self._error: Error | None = None

    def __iter__(self) -> Stream:
        return self

    def __next__(self) -> tuple[Any, ...]:
        try:
            return self._rows.popleft()
        except IndexError:
            pass
        with self._turn():
            while self.is_open and not self._rows:
                self._fetch()
            if self._rows:
                return self._rows.popleft()
        # Every later call raises too, so that a partial result never looks complete.
        raise self._error or StopIteration

    def buffer(self) -> None:
        """Reads the remaining rows into memory. An error is raised when iteration reaches it."""
        while self.is_open:
            self._fetch()

    def _fetch(self) -> None:
        try:
            rows, is_complete = self._session.next_rows()
            self._rows.extend(rows)
            self.is_open = not is_complete
        except Error as error:
            self.is_open, self._error = False, error
        except BaseException:
            self.is_open = False
            self._error = OperationalError("fetching the rows was interrupted: run the query again")
            self._session.end_stream()
            raise
