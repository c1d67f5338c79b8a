"""A WSGI application that counts each request with an autocommit write, and never retries it.

It writes once when it is imported, so that gunicorn's workers inherit connections and write ids.
"""

import os
from collections.abc import Callable, Iterable
from typing import Any

import django
import sqlalchemy as sa
from django.conf import settings
from django.db import connection

HOSTS, NAME = os.environ["COUNTER_HOSTS"], os.environ["COUNTER_DATABASE"]
INCREMENT = "UPDATE counter SET n = n + 1 WHERE framework = '{}'"

settings.configure(
    DATABASES={"default": {"ENGINE": "ringlite.django", "HOST": HOSTS, "NAME": NAME}}
)
django.setup()
engine = sa.create_engine(os.environ["COUNTER_URL"], isolation_level="AUTOCOMMIT")


def with_django() -> None:
    with connection.cursor() as cursor:
        cursor.execute(INCREMENT.format("django"))


def with_sqlalchemy() -> None:
    with engine.connect() as pooled:
        pooled.execute(sa.text(INCREMENT.format("sqlalchemy")))


WRITERS = {"/django": with_django, "/sqlalchemy": with_sqlalchemy}
for write in WRITERS.values():
    write()


def application(environment: dict[str, Any], respond: Callable[..., object]) -> Iterable[bytes]:
    if write := WRITERS.get(environment["PATH_INFO"]):
        write()
    respond("200 OK", [])
    return [b"ok"]
