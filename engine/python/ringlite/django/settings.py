"""Translation of an entry of DATABASES into the arguments of ringlite.connect."""

from typing import Any

from django.core.exceptions import ImproperlyConfigured

from ringlite import _url

# The backend handles these options of Django's SQLite backend itself.
_BACKEND_OPTIONS = ("init_command", "transaction_mode")


def addresses(settings: dict[str, Any]) -> str:
    """Returns the addresses in HOST, a string with commas or a list. PORT is their default port."""
    hosts = settings["HOST"] or []
    found = []
    for entry in hosts.split(",") if isinstance(hosts, str) else hosts:
        host = entry.strip()
        has_port = ":" in host.rpartition("]")[2]
        found.append(host if has_port or not settings["PORT"] else f"{host}:{settings['PORT']}")
    return ",".join(found)


def connect_arguments(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns keyword arguments for a cluster, or for a node within this process."""
    options = {
        key: value for key, value in settings["OPTIONS"].items() if key not in _BACKEND_OPTIONS
    }
    hosts = addresses(settings)
    if not settings["NAME"] or bool(hosts) == ("directory" in options):
        raise ImproperlyConfigured(
            "ringlite.django needs either HOST with the addresses of a cluster, or NAME and "
            'OPTIONS["directory"] for an embedded node: correct settings.DATABASES'
        )
    if not hosts:
        return options | {"database": settings["NAME"]}
    url = _url.build(settings["USER"], settings["PASSWORD"], hosts, settings["NAME"])
    return options | {"directory": url}
