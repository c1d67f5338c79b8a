from collections.abc import Iterator

import pytest
from nodes import Cluster, start


@pytest.fixture(scope="session")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Cluster]]:
    """One without users, and one with users and TLS."""
    with (
        start(tmp_path_factory.mktemp("open"), has_users=False) as first,
        start(tmp_path_factory.mktemp("users"), has_users=True) as second,
    ):
        for each in (first, second):
            each.execute(
                "CREATE TABLE pets (id INTEGER PRIMARY KEY, name TEXT UNIQUE, extra)",
                "PRAGMA capture_changes = '*'",
            )
        yield [first, second]


@pytest.fixture
def cluster(clusters: list[Cluster]) -> Cluster:
    return clusters[0]
