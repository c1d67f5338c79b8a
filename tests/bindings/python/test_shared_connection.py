"""Threads that share a connection and its transaction."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import ringlite
from conftest import Connect, ids


def test_calls_that_wait_during_a_loss_and_its_rollback_fail(connect: Connect) -> None:
    db = connect(autocommit=True)
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    db.begin()
    with ThreadPoolExecutor() as pool:
        with db._lock:
            insert = pool.submit(db.execute, "INSERT INTO t VALUES (2)")
            commit = pool.submit(db.commit)
            while not (insert.running() and commit.running()):
                time.sleep(0.01)
            # Long enough for both to reach the lock.
            time.sleep(0.5)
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
        while not waiting.running():
            time.sleep(0.01)
        # Long enough for it to reach the lock.
        time.sleep(0.5)
        with pytest.raises(ringlite.IntegrityError):
            db.executemany(insert, [(), ()])
        with pytest.raises(ringlite.IntegrityError):
            db.executescript(f"BEGIN; {insert}; {insert}; COMMIT")
    waiting.result()
    assert ids(db) == [2]
