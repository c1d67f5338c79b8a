"""The DatabaseWrapper, which Django loads from this module."""

import decimal
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError
from django.db.backends.sqlite3 import base as sqlite
from django.utils.asyncio import async_unsafe
from django.utils.dateparse import parse_date, parse_datetime, parse_time

import ringlite
from ringlite._url import DEFAULT_DATABASE

from .client import DatabaseClient
from .creation import DatabaseCreation
from .cursor import FormatCursor
from .features import DatabaseFeatures
from .operations import DatabaseOperations
from .schema import DatabaseSchemaEditor
from .settings import addresses, connect_arguments

ringlite.register_adapter(decimal.Decimal, str)
ringlite.register_converter("bool", lambda data: data == b"1")
ringlite.register_converter("date", lambda data: parse_date(data.decode()))
ringlite.register_converter("time", lambda data: parse_time(data.decode()))
ringlite.register_converter("datetime", lambda data: parse_datetime(data.decode()))
ringlite.register_converter("timestamp", lambda data: parse_datetime(data.decode()))


class DatabaseWrapper(sqlite.DatabaseWrapper):
    """The vendor remains "sqlite", which selects the SQL of expressions and lookups.

    Django's type stubs omit the private methods that backends call and override.
    """

    display_name = "Ringlite"
    Database = ringlite
    client_class = DatabaseClient  # type: ignore[assignment]
    creation_class = DatabaseCreation  # type: ignore[assignment]
    features_class = DatabaseFeatures
    ops_class = DatabaseOperations
    SchemaEditorClass = DatabaseSchemaEditor
    _rolled_back_savepoint: str | None = None

    def __init__(self, settings_dict: dict[str, Any], *arguments: Any, **options: Any) -> None:
        # The test runner and dbshell also read NAME.
        if addresses(settings_dict) and not settings_dict["NAME"]:
            settings_dict["NAME"] = DEFAULT_DATABASE
        super().__init__(settings_dict, *arguments, **options)

    def get_connection_params(self) -> dict[str, Any]:
        # A deferred transaction can fail at its first write if another one has committed.
        mode = (self.settings_dict["OPTIONS"].get("transaction_mode") or "IMMEDIATE").upper()
        if mode not in self.transaction_modes:
            raise ImproperlyConfigured(
                f"{mode!r} is not a transaction_mode, in settings.DATABASES[{self.alias!r}]: "
                "choose IMMEDIATE or DEFERRED"
            )
        self.transaction_mode = mode
        return connect_arguments(self.settings_dict)

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> ringlite.Connection:
        # Django's SQL functions are built into the node, and foreign keys are on by default.
        connection: ringlite.Connection = ringlite.connect(**conn_params)
        if script := self.settings_dict["OPTIONS"].get("init_command"):
            connection.executescript(script)
        return connection

    def create_cursor(self, name: str | None = None) -> Any:
        return FormatCursor(self.connection.cursor(stream=name is not None))

    def chunked_cursor(self) -> Any:
        return self._cursor(name="stream")  # type: ignore[attr-defined]

    def _savepoint_allowed(self) -> bool:
        return not self.get_autocommit()

    def _savepoint(self, sid: str) -> None:
        # Without autocommit there may be no transaction yet. Releasing the savepoint would commit.
        if not self.connection.in_transaction:
            self.connection.begin()
        super()._savepoint(sid)  # type: ignore[misc]

    # If the rollback to a savepoint or its release after that fails, Django rolls the outer block
    # back without an error. After the loss of a transaction, its next statement or its commit must
    # raise one instead.
    def _savepoint_rollback(self, sid: str) -> None:
        self._rolled_back_savepoint = sid
        try:
            super()._savepoint_rollback(sid)  # type: ignore[misc]
        except OperationalError:
            if not self.connection._is_aborted():
                raise

    def _savepoint_commit(self, sid: str) -> None:
        follows_rollback, self._rolled_back_savepoint = sid == self._rolled_back_savepoint, None
        try:
            super()._savepoint_commit(sid)  # type: ignore[misc]
        except OperationalError:
            if not (follows_rollback and self.connection._is_aborted()):
                raise

    # Django relies on PRAGMA foreign_keys having no effect within a transaction, as in SQLite.
    # Here it would outlast the transaction, and stay off after a failure.
    def disable_constraint_checking(self) -> bool:
        with self.cursor() as cursor:
            if not self.connection.in_transaction:
                cursor.execute("PRAGMA foreign_keys = OFF")
            cursor.execute("PRAGMA foreign_keys")
            return not cursor.fetchone()[0]

    def enable_constraint_checking(self) -> None:
        if self.connection is not None and not self.connection.in_transaction:
            super().enable_constraint_checking()

    def is_usable(self) -> bool:
        try:
            self.connection.execute("SELECT 1")
        except ringlite.Error:
            return False
        return True

    def is_in_memory_db(self) -> bool:
        return False
