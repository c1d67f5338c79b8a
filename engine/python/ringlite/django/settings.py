"""Translation of an entry of DATABASES into the arguments of ringlite.connect."""

from typing import Any

from django.core.exceptions import ImproperlyConfigured

from ringlite import _url

# The backend handles these options itself.
_BACKEND_OPTIONS = ("host", "init_command", "transaction_mode")


def addresses(settings: dict[str, Any]) -> str:
    """Returns the addresses in HOST and OPTIONS["host"]. PORT is their default port.

    A DATABASE_URL needs the option for several ports, because its parsers accept only one.
    """
    found = []
    for hosts in settings["HOST"], settings["OPTIONS"].get("host"):
        joined = hosts if isinstance(hosts, str) else ",".join(hosts or [])
        for host in filter(None, map(str.strip, joined.split(","))):
            # Those parsers also remove the brackets of an IPv6 address.
            is_bare = host.count(":") > 1 and "[" not in host
            has_port = not is_bare and ":" in host.rpartition("]")[2]
            port = "" if has_port or not settings["PORT"] else f":{settings['PORT']}"
            found.append((f"[{host}]" if is_bare else host) + port)
    return ",".join(found)


def connect_arguments(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns keyword arguments for a cluster, or for a node within this process."""
    options = {
        key: value for key, value in settings["OPTIONS"].items() if key not in _BACKEND_OPTIONS
    }
    # It is a string if it comes from a DATABASE_URL.
    if isinstance(timeout := options.get("timeout"), str):
        try:
            options["timeout"] = float(timeout)
        except ValueError:
            raise ImproperlyConfigured(
                f"the database's timeout is {timeout!r}: write a number of seconds"
            ) from None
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
