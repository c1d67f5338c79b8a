"""manage.py dbshell, which runs `ringlite shell`."""

from collections.abc import Iterable
from typing import Any

from django.core.management import CommandError
from django.db.backends.base.client import BaseDatabaseClient

from .settings import addresses


class DatabaseClient(BaseDatabaseClient):
    executable_name = "ringlite"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        hosts = addresses(settings_dict)
        if not hosts:
            raise CommandError("dbshell cannot open an embedded node: set HOST to a running one")
        options = settings_dict["OPTIONS"]
        # Unlike arguments, the environment is hidden from other users.
        variables = {
            "RINGLITE_USER": settings_dict["USER"] or options.get("user"),
            "RINGLITE_PASSWORD": settings_dict["PASSWORD"] or options.get("password"),
            "RINGLITE_CREDENTIALS": options.get("credentials"),
            "RINGLITE_TLS_CA": options.get("tls_ca"),
            "RINGLITE_TLS_CERT": options.get("tls_cert"),
            "RINGLITE_TLS_KEY": options.get("tls_key"),
        }
        command = ["ringlite", "shell", f"--db={settings_dict['NAME']}", hosts, *parameters]
        return command, {name: str(value) for name, value in variables.items() if value} or None
