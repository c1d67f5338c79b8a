"""Nodes and clusters, from their settings to their end."""

import datetime
import http.client
import json
import logging
import sqlite3
import time
from pathlib import Path

import pytest
import ringlite
from conftest import ENDLESS, follower_of, ids


def test_connections_to_a_directory_share_a_node_up_to_the_last(tmp_path: Path) -> None:
    first = ringlite.connect(tmp_path, autocommit=True, save_power=True)
    first.executescript("CREATE TABLE t (id); INSERT INTO t VALUES (1)")
    second = ringlite.connect(tmp_path / ".")
    with pytest.raises(ringlite.ProgrammingError, match="other settings"):
        ringlite.connect(tmp_path, lease=True)
    with pytest.raises(ringlite.ProgrammingError, match="not a read level"):
        ringlite.connect(tmp_path, read_level="any")  # type: ignore[call-overload]
    first.close()
    assert ids(second) == [1]
    with pytest.raises(ringlite.OperationalError, match=str(tmp_path)):
        ringlite.Node(tmp_path)
    del second
    # A connection keeps its node, and the directory is free behind both.
    assert ids(ringlite.Node(tmp_path).connect()) == [1]
    with ringlite.Node(tmp_path) as node:
        db = node.connect()
    with pytest.raises(ringlite.StoppedError):
        ids(db)


def test_what_means_something_only_to_sqlite3_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ringlite.NotSupportedError, match="name a directory"):
        ringlite.connect(":memory:")
    with pytest.raises(ringlite.ProgrammingError, match="pass it to connect"):
        ringlite.Node(tmp_path, isolation_level=None)
    with pytest.raises(ringlite.ProgrammingError, match="leave it out"):
        ringlite.connect(tmp_path, factory=None)
    with pytest.raises(AttributeError):
        ringlite.connect(tmp_path).authorizer = None  # type: ignore[attr-defined]


def test_a_sqlite_file_is_rejected_with_the_way_to_restore_it(tmp_path: Path) -> None:
    sqlite3.connect(tmp_path / "app.db").execute("CREATE TABLE t (a)").connection.close()
    with pytest.raises(ringlite.Error, match="ringlite restore"):
        ringlite.connect(tmp_path / "app.db")


def test_settings_take_effect(tmp_path: Path) -> None:
    with pytest.raises(ringlite.ProgrammingError, match='no setting "colour"'):
        ringlite.Node(tmp_path, colour="red")
    limit = datetime.timedelta(milliseconds=200)
    with ringlite.Node(
        tmp_path, listen="127.0.0.1:0", id=7, shards=2, statement_timeout=limit
    ) as node:
        with pytest.raises(ringlite.OperationalError, match="--statement-timeout"):
            node.connect().execute(ENDLESS)
        status = node.status()
        assert (status["id"], status["role"], len(status["shards"])) == (7, "leader", 2)
        assert status["leader"] == {"id": 7, "address": node.address}
        caller = http.client.HTTPConnection(str(node.address), timeout=60)
        caller.request("GET", "/db/query?q=SELECT+42")
        assert json.load(caller.getresponse())["results"][0]["values"] == [[42]]
        caller.close()


def test_lines_of_the_log_go_to_logging(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "ringlite")
    ringlite.Node(tmp_path, id=41).stop()
    deadline = time.monotonic() + 60
    while not any(line.startswith("node{id=41}: ") for line in caplog.messages):
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_a_cluster_goes_on_without_its_leader_and_starts_again(tmp_path: Path) -> None:
    with ringlite.Cluster(tmp_path, election_timeout="1s") as cluster:
        leader = cluster.leader()
        leader_id = leader.status()["id"]
        db = follower_of(cluster).connect()
        db.executescript("CREATE TABLE t (id); INSERT INTO t VALUES (1)")
        db.execute("INSERT INTO t VALUES (2)")
        leader.stop()
        with pytest.raises(ringlite.RetryableError), db:
            db.execute("INSERT INTO t VALUES (3)")
        with db:
            db.execute("INSERT INTO t VALUES (4)")
        assert cluster.leader() is not leader
        assert ids(cluster.restart(leader_id).connect()) == [1, 4]
    with pytest.raises(ringlite.ProgrammingError, match="has 3 nodes"):
        ringlite.Cluster(tmp_path, 5)
    with ringlite.Cluster(tmp_path) as cluster:
        local = cluster.leader().connect(read_level="local")
        assert ids(cluster.leader().connect()) == [1, 4]
        leader = cluster.leader()
        for node in cluster.nodes.values():
            if node is not leader:
                node.stop()
        assert ids(local) == [1, 4]


def test_a_commit_without_a_majority_has_an_unknown_outcome(tmp_path: Path) -> None:
    with ringlite.Cluster(tmp_path, 2, election_timeout="1s") as cluster:
        db = cluster.leader().connect()
        db.execute("CREATE TABLE t (id)")
        db.execute("INSERT INTO t VALUES (1)")
        follower_of(cluster).stop()
        with pytest.raises(ringlite.OutcomeUnknownError):
            db.commit()
        assert not db.in_transaction


def test_a_script_that_has_committed_is_not_called_retryable(tmp_path: Path) -> None:
    with ringlite.Node(tmp_path, busy_timeout="50ms") as node:
        db, other = node.connect("a"), node.connect("b")
        other.execute("CREATE TABLE t (id)")
        other.begin()
        with pytest.raises(ringlite.RetryableError):
            node.connect("b").executescript("SELECT 1; DELETE FROM t")
        with pytest.raises(ringlite.OutcomeUnknownError, match="part of the script"):
            db.executescript("CREATE TABLE u (id); ATTACH b AS b; DELETE FROM b.t")
        db, rival = node.connect("a"), node.connect("a")
        db.execute("INSERT INTO u VALUES (1)")
        # The trace comes between the commit and the script.
        db.set_trace_callback(lambda sql: rival.begin() if sql == "DELETE FROM u" else None)
        with pytest.raises(ringlite.OutcomeUnknownError, match="before the script"):
            db.executescript("DELETE FROM u")


def test_a_node_joins(tmp_path: Path) -> None:
    first_address, second_address = ringlite._native.free_addresses(2)
    with ringlite.Node(tmp_path / "1", listen=first_address) as first:
        first.connect().executescript("CREATE TABLE t (id); INSERT INTO t VALUES (1)")
        with ringlite.Node(tmp_path / "2", listen=second_address, join=[first_address]) as second:
            assert (second.wait_for_leader(60), ids(second.connect())) == (1, [1])


def test_a_position_is_read_on_any_node(
    db: ringlite.Connection, cluster: ringlite.Cluster, name: str
) -> None:
    for number, node in enumerate(cluster.nodes.values(), 1):
        reader = node.connect(name, read_level="local")
        with db:
            db.execute("INSERT INTO t (id) VALUES (?)", [number])
        reader.read_after(db.position)
        assert ids(reader)[-1] == number
        with reader:
            reader.execute("INSERT INTO t (id) VALUES (?)", [-number])
        assert ids(reader)[0] == -number
        with pytest.raises(ringlite.ProgrammingError, match="position is invalid"):
            reader.read_after("17")
