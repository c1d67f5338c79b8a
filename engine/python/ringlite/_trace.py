"""Reports a connection's statements to the callback of set_trace_callback."""

import logging
from collections.abc import Callable, Iterable, Iterator

from . import _native
from ._types import Parameters

BEGIN = "BEGIN IMMEDIATE"

_logger = logging.getLogger("ringlite")


class Trace:
    """Sees only what the connection sends: no trigger's statements, and no parameter values."""

    def __init__(self, session: _native.Session, callback: Callable[[str], object]) -> None:
        self._session = session
        self._callback = callback

    def report(self, sql: str) -> None:
        """As in sqlite3, an exception in the callback does not fail the statement."""
        try:
            self._callback(sql)
        except Exception:
            _logger.exception("the trace callback failed")

    def statement(self, sql: str, needs_transaction: bool) -> None:
        """Reports a statement, after the implicit BEGIN if it causes one."""
        if needs_transaction and not self._session.in_transaction():
            self.report(BEGIN)
        self.report(sql)

    def each(self, sql: str, items: Iterable[Parameters]) -> Iterator[Parameters]:
        """Reports the statement of executemany once for each item."""
        for item in items:
            self.statement(sql, True)
            yield item
