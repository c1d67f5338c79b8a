"""Configures SQLAlchemy's pytest plugin, and runs its suite through three nodes."""

import contextlib
import tempfile
from pathlib import Path
from typing import Any

import pytest
from harness import Cluster
from sqlalchemy import Pool, event

pytest.register_assert_rewrite("sqlalchemy.testing.assertions")

import ringlite  # noqa: E402
from sqlalchemy.testing import provision  # noqa: E402
from sqlalchemy.testing.plugin import pytestplugin  # noqa: E402
from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: E402, F403


def pytest_sessionstart(session: pytest.Session) -> None:
    resources = contextlib.ExitStack()
    session.config.add_cleanup(resources.close)
    directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
    cluster = resources.enter_context(Cluster(directory, 3))
    cluster.leader()
    ringlite.connect(f"ringlite://{cluster.hosts}/suite.schema").close()
    session.config.option.dburi = [cluster.url("suite.main")]
    pytestplugin.pytest_sessionstart(session)


@event.listens_for(Pool, "connect")
def _attach_schema(connection: ringlite.Connection, _record: object) -> None:
    connection.execute("ATTACH 'suite.schema' AS test_schema")


@provision.temp_table_keyword_args.for_db("ringlite")
def _temporary(_config: Any, _engine: Any) -> dict[str, list[str]]:
    return {"prefixes": ["TEMPORARY"]}


@provision.generate_driver_url.for_db("ringlite")
def _keep_url(url: Any, _driver: str, _query: str) -> Any:
    return url
