"""Change streams and watches."""

import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import ringlite
from ringlite import Change

Capturing = tuple[ringlite.Node, ringlite.Connection]


@pytest.fixture
def capturing(tmp_path: Path) -> Iterator[Capturing]:
    with ringlite.Node(tmp_path / "data") as node:
        connection = node.connect(autocommit=True)
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
        connection.execute("INSERT INTO t VALUES (1, x'00')")
        connection.execute("PRAGMA capture_changes = '*'")
        yield node, connection


def test_a_copy_is_followed_by_changes_and_resumes_at_a_cursor(capturing: Capturing) -> None:
    node, connection = capturing
    changes = node.changes(start="copy")
    copy = next(changes)
    old, new = {"id": 1, "a": b"\0"}, {"id": 2, "a": 0.5}
    assert copy.changes == [
        Change("schema", "t", sql="CREATE TABLE t (id INTEGER PRIMARY KEY, a)"),
        Change("insert", "t", key={"id": 1}, rowid=1, new=old),
    ]
    assert changes.poll(0.01) is None
    threading.Timer(0.1, connection.execute, ["UPDATE t SET id = 2, a = 0.5"]).start()
    batch = next(changes)
    assert batch.changes == [Change("update", "t", key={"id": 1}, rowid=2, old=old, new=new)]
    assert batch.last
    assert batch.cursor == changes.cursor
    assert copy.time < batch.time <= datetime.now(UTC)
    assert copy.cursor
    assert next(node.changes(start=copy.cursor)) == batch


def test_errors_say_what_to_do(capturing: Capturing) -> None:
    node, _ = capturing
    with pytest.raises(ringlite.CursorExpiredError, match="start again with a copy"):
        node.changes(start="0123456789abcdef-1")
    with pytest.raises(ringlite.ProgrammingError, match="oldest"):
        node.changes(start="first")
    with pytest.raises(ringlite.ProgrammingError, match="PRAGMA capture_changes"):
        node.changes("other")
    changes = node.changes()
    threading.Timer(0.1, node.stop).start()
    with pytest.raises(ringlite.StoppedError):
        next(changes)


def test_a_watch_returns_after_a_change(capturing: Capturing) -> None:
    node, connection = capturing
    position = connection.position
    assert node.wait_for_change("main", position, 0.01) is None
    connection.execute("DELETE FROM t")
    changed = node.wait_for_change("main", position, 60)
    assert changed is not None
    # The node's own entries can follow the commit, so the last two may differ.
    before, after, latest = (
        int(it.rpartition("-")[2]) for it in (position, changed, connection.position)
    )
    assert before < after <= latest
