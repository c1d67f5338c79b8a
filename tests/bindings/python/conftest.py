import functools
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import ringlite
from functions import FUNCTIONS

Connect = Callable[..., ringlite.Connection]

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ringlite.Cluster]:
    directory = tmp_path_factory.mktemp("cluster")
    with ringlite.Cluster(directory, functions=iter(FUNCTIONS), election_timeout="1s") as cluster:
        yield cluster


@pytest.fixture(params=["leader", "follower"])
def node(cluster: ringlite.Cluster, request: pytest.FixtureRequest) -> ringlite.Node:
    leader = cluster.leader()
    return leader if request.param == "leader" else follower_of(cluster)


@pytest.fixture
def name(tmp_path: Path) -> str:
    """That of a database which no other test has."""
    return tmp_path.name


@pytest.fixture
def db(node: ringlite.Node, name: str) -> Iterator[ringlite.Connection]:
    db = node.connect(name)
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name)")
    yield db
    db.close()


@pytest.fixture
def url(cluster: ringlite.Cluster, name: str) -> str:
    return f"ringlite://{','.join(str(node.address) for node in cluster.nodes.values())}/{name}"


@pytest.fixture(params=["leader", "follower", "url"])
def connect(
    cluster: ringlite.Cluster, name: str, url: str, request: pytest.FixtureRequest
) -> Connect:
    """Opens the test's database, in each of the ways to reach the leader."""
    if request.param == "url":
        return functools.partial(ringlite.connect, url)
    node = cluster.leader() if request.param == "leader" else follower_of(cluster)
    return functools.partial(node.connect, name)


def follower_of(cluster: ringlite.Cluster) -> ringlite.Node:
    leader = cluster.leader()
    return next(node for node in cluster.nodes.values() if node is not leader)


def ids(db: ringlite.Connection) -> list[int]:
    return [row[0] for row in db.execute("SELECT id FROM t ORDER BY id")]


def output_of(program: str, directory: Path) -> str:
    """What a program prints that ends well, and says nothing else."""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", textwrap.dedent(program)]
    ended = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=60)
    # On a loaded machine any statement can be slow.
    said = [line for line in ended.stderr.splitlines() if not line.startswith("slow statement ")]
    assert (ended.returncode, said) == (0, [])
    return ended.stdout
