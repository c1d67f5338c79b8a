"""The schema editor, which runs migrations."""

from types import TracebackType

from django.db import OperationalError
from django.db.backends.sqlite3 import schema as sqlite


class DatabaseSchemaEditor(sqlite.DatabaseSchemaEditor):
    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        # Django runs SQL before it leaves the editor's atomic block. That fails if the transaction
        # was lost, and the connection would stay in the block for good.
        try:
            super().__exit__(exc_type, exc_value, traceback)
        except OperationalError as error:
            if self.atomic_migration and self.atomic in self.connection.atomic_blocks:
                self.atomic.__exit__(type(error), error, error.__traceback__)
            self.connection.enable_constraint_checking()
            # The first error has the cause.
            if exc_type is None:
                raise
