"""Test databases, which are created in the same cluster as the application's."""

import contextlib
import sys
from collections.abc import Callable

from django.db.backends.base.creation import BaseDatabaseCreation

import ringlite

from .settings import addresses, connect_arguments


class DatabaseCreation(BaseDatabaseCreation):
    _get_test_db_name: Callable[[], str]

    def _open(self, name: str) -> contextlib.closing[ringlite.Connection]:
        """Opening a database creates it."""
        arguments = connect_arguments(self.connection.settings_dict | {"NAME": name})
        return contextlib.closing(ringlite.connect(**arguments))

    def _has_schema(self, name: str) -> bool:
        with self._open(name) as database:
            return database.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchone() is not None

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        name = self._get_test_db_name()
        if not keepdb and self._has_schema(name):
            prompt = f"The test database {name!r} exists. Enter 'yes' to drop it: "
            if not autoclobber and input(prompt) != "yes":
                sys.exit(f"The database {name!r} was kept, and no tests were run.")
            self._destroy_test_db(name, verbosity)
        return name

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        name = self.get_test_db_clone_settings(suffix)["NAME"]
        if self._has_schema(name):
            if keepdb:
                return
            self._destroy_test_db(name, verbosity)
        with self._open(self.connection.settings_dict["NAME"]) as source, self._open(name) as clone:
            clone.execute("PRAGMA foreign_keys = OFF")
            clone.executescript("\n".join(source.iterdump()))

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        with self._open(test_database_name) as database:
            database.begin()
            database.execute("PRAGMA delete_database")
            database.commit()

    def test_db_signature(self) -> tuple[str, str, str, str]:
        # HOST may be a list, and the directory distinguishes embedded nodes.
        settings = self.connection.settings_dict
        place = addresses(settings), str(settings["OPTIONS"].get("directory"))
        return (*place, settings["ENGINE"], self._get_test_db_name())
