"""SQLAlchemy's dialect compliance suite."""

from typing import Any

from sqlalchemy import Pool, event
from sqlalchemy.testing import config, suite
from sqlalchemy.testing.suite import *  # noqa: F403


class ServerSideCursorsTest(suite.ServerSideCursorsTest):
    def _is_server_side(self, cursor: Any) -> bool:
        # The suite recognizes only the cursors of SQLAlchemy's own drivers.
        return bool(cursor._streams)


def _disable_foreign_keys(connection: Any, _record: object) -> None:
    connection.execute("PRAGMA foreign_keys = OFF")


class UnicodeSchemaTest(suite.UnicodeSchemaTest):
    """Its foreign keys refer to columns that are not unique, which SQLite cannot enforce."""

    @classmethod
    def setup_test_class(cls) -> None:
        config.db.dispose()
        event.listen(Pool, "connect", _disable_foreign_keys)

    @classmethod
    def teardown_test_class(cls) -> None:
        event.remove(Pool, "connect", _disable_foreign_keys)
        config.db.dispose()
