"""Threads that share a connection and its transaction."""

import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest
import ringlite
from conftest import Connect, ids


def wait_for_lock(*calls: Future[Any]) -> None:
    """Waits until the calls have started, and long enough for them to reach the lock."""
    while not all(call.running() for call in calls):
        time.sleep(0.01)
    time.sleep(0.5)


def test_calls_that_wait_during_a_loss_and_its_rollback_fail(connect: Connect) -> None:
    db = connect(autocommit=True)
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    db.begin()
    with ThreadPoolExecutor() as pool:
        with db._lock:
            insert = pool.submit(db.execute, "INSERT INTO t VALUES (2)")
            commit = pool.submit(db.commit)
            wait_for_lock(insert, commit)
            with pytest.raises(ringlite.IntegrityError):
                db.execute("INSERT OR ROLLBACK INTO t VALUES (1), (1)")
            db.rollback()
        assert isinstance(insert.exception(), ringlite.RetryableError)
        assert isinstance(commit.exception(), ringlite.RetryableError)
    db.execute("INSERT INTO t VALUES (3)")
    assert ids(db) == [3]


def test_a_transaction_within_one_call_does_not_fail_the_waiting_calls(connect: Connect) -> None:
    db = connect(autocommit=True)
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    insert = "INSERT OR ROLLBACK INTO t VALUES (1)"
    with ThreadPoolExecutor() as pool, db._lock:
        waiting = pool.submit(db.execute, "INSERT INTO t VALUES (2)")
        wait_for_lock(waiting)
        with pytest.raises(ringlite.IntegrityError):
            db.executemany(insert, [(), ()])
        with pytest.raises(ringlite.IntegrityError):
            db.executescript(f"BEGIN; {insert}; {insert}; COMMIT")
    waiting.result()
    assert ids(db) == [2]


@pytest.mark.parametrize("script", [None, "BEGIN IMMEDIATE", "BEGIN; DELETE FROM t"])
def test_a_call_that_waits_behind_a_failed_begin_fails(
    connect: Connect, script: str | None
) -> None:
    db, holder = connect(autocommit=True, timeout=0.05), connect()
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    holder.begin()
    with ThreadPoolExecutor() as pool, db._lock:
        waiting = pool.submit(db.execute, "INSERT INTO t VALUES (1)")
        wait_for_lock(waiting)
        with pytest.raises(ringlite.RetryableError):
            db.executescript(script) if script else db.begin()
        holder.rollback()
    assert isinstance(waiting.exception(), ringlite.RetryableError)
    assert ids(db) == []


@pytest.mark.parametrize("sql", [None, "ROLLBACK", "ROLLBACK TO s"])
def test_a_blob_does_not_write_to_the_row_that_has_replaced_its_own(
    connect: Connect, sql: str | None
) -> None:
    db = connect()
    db.execute("CREATE TABLE t (data BLOB)")
    db.execute("SAVEPOINT s")
    db.execute("INSERT INTO t VALUES (zeroblob(2))")
    blob = db.blobopen("t", "data", 1)
    db.execute(sql) if sql else db.rollback()
    with db:
        db.execute("INSERT INTO t VALUES (x'0102')")
    with pytest.raises(ringlite.OperationalError, match="expired"):
        blob.write(b"a")
    assert db.execute("SELECT data FROM t").fetchall() == [(b"\1\2",)]


@pytest.mark.parametrize(("end", "kept"), [("commit", [1]), ("rollback", [])])
def test_an_iterable_that_ends_its_transaction_does_not_make_the_rest_autocommit(
    connect: Connect, end: str, kept: list[int]
) -> None:
    db = connect(autocommit=True)
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")

    def rows() -> Iterator[tuple[int]]:
        yield (1,)
        getattr(db, end)()
        yield from [(2,), (2,)]

    with pytest.raises(ringlite.DatabaseError):
        db.executemany("INSERT INTO t VALUES (?)", rows())
    assert ids(db) == kept
