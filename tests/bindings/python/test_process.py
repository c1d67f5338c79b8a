"""Threads, signals, forks and the end of the interpreter."""

import concurrent.futures
import contextlib
import os
import signal
import sys
import threading
import time
import types
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import ringlite
from conftest import ENDLESS, follower_of, ids, output_of


@contextlib.contextmanager
def signal_soon(number: int) -> Iterator[None]:
    """It comes from another thread, which can run only if this one releases the interpreter."""
    timer = threading.Timer(0.2, os.kill, [os.getpid(), number])
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def assert_ctrl_c_stops(call: Callable[[], object]) -> None:
    start = time.monotonic()
    with pytest.raises(KeyboardInterrupt), signal_soon(signal.SIGINT):
        call()
    # Those that these tests make would end by themselves after 10 s or more.
    assert time.monotonic() - start < 9


def test_ctrl_c_stops_a_statement(db: ringlite.Connection) -> None:
    db.execute("CREATE TEMP TABLE of_this_session (a)")
    assert_ctrl_c_stops(lambda: db.execute(ENDLESS))
    script = "SELECT count(*) FROM t;" * 200_000 + "INSERT INTO of_this_session VALUES (1);"
    assert_ctrl_c_stops(lambda: db.executescript(script))
    db.execute("INSERT INTO t (id) VALUES (1)")
    assert_ctrl_c_stops(lambda: db.execute(f"INSERT INTO t (id) {ENDLESS}"))
    db.rollback()
    assert (ids(db), db.execute("SELECT * FROM of_this_session").fetchall()) == ([], [])


@pytest.mark.parametrize("returning", ["", "RETURNING zeroblob(2000000)"])
def test_an_abandoned_write_never_commits(tmp_path: Path, returning: str) -> None:
    may_return = threading.Event()
    stall = ringlite.Function("stall", 0, lambda: may_return.wait(60))
    with ringlite.Cluster(tmp_path, 1, functions=[stall]) as cluster:
        db = cluster.leader().connect("app", autocommit=True)
        db.execute("CREATE TABLE t (id)")
        assert_ctrl_c_stops(lambda: db.execute(f"INSERT INTO t VALUES (stall()) {returning}"))
        assert ids(db) == []
        may_return.set()
        # It needs the write lock, which the abandoned statement holds until it ends.
        db.execute("INSERT INTO t VALUES (2)")
        assert ids(db) == [2]


def test_a_signal_at_the_end_of_a_block_rolls_it_back(db: ringlite.Connection) -> None:
    def interrupt(frame: types.FrameType, event: str, _: object) -> None:
        # Python removes a profiler that has raised an exception.
        if (event, frame.f_code.co_name) == ("call", "__exit__"):
            raise KeyboardInterrupt

    def insert_in_a_block() -> None:
        with db:
            db.execute("INSERT INTO t (id) VALUES (1)")
            sys.setprofile(interrupt)

    with pytest.raises(KeyboardInterrupt):
        insert_in_a_block()
    assert (db.in_transaction, ids(db)) == (False, [])


def test_ctrl_c_stops_the_wait_for_a_leader(tmp_path: Path) -> None:
    with ringlite.Cluster(tmp_path, 2) as cluster:
        leader_id, follower = cluster.leader().status()["id"], follower_of(cluster)
        db = follower.connect()
        db.execute("CREATE TABLE t (id)")
        cluster.nodes[leader_id].stop()
        with contextlib.suppress(ringlite.RetryableError):
            while True:
                follower.wait_for_leader(0)
        assert_ctrl_c_stops(lambda: db.execute("INSERT INTO t VALUES (1)"))
        assert_ctrl_c_stops(lambda: follower.connect("new"))
        assert_ctrl_c_stops(lambda: follower.wait_for_leader(60))
        cluster.restart(leader_id)
        assert (db.in_transaction, ids(db)) == (False, [])


def test_a_handler_cannot_wait_for_the_statement_under_it(db: ringlite.Connection) -> None:
    before = signal.signal(signal.SIGUSR1, lambda *_: db.execute("SELECT 1"))
    with pytest.raises(ringlite.ProgrammingError, match="signal"), signal_soon(signal.SIGUSR1):
        db.execute(ENDLESS)
    signal.signal(signal.SIGUSR1, before)
    assert ids(db) == []


def test_one_thread_interrupts_another(db: ringlite.Connection) -> None:
    with concurrent.futures.ThreadPoolExecutor() as threads:
        endless = threads.submit(db.execute, ENDLESS)
        while not concurrent.futures.wait([endless], 0.01).done:
            db.interrupt()
    with pytest.raises(ringlite.OperationalError, match="was interrupted"):
        endless.result()


def test_an_interrupt_between_two_rows_ends_executemany(db: ringlite.Connection) -> None:
    def rows() -> Iterator[list[int]]:
        yield [1]
        db.interrupt()
        yield [2]

    db.autocommit = True
    with pytest.raises(ringlite.OperationalError, match="was interrupted"):
        db.executemany("INSERT INTO t (id) VALUES (?)", rows())
    assert ids(db) == []
    db.executemany("INSERT INTO t (id) VALUES (?)", [[3]])
    assert ids(db) == [3]


def test_threads_lose_no_update(db: ringlite.Connection, node: ringlite.Node, name: str) -> None:
    def count_up(_: int) -> None:
        own = node.connect(name)
        for _ in range(10):
            with own:
                own.begin()
                (count,) = own.execute("SELECT count(*) FROM t").fetchone()
                own.execute("INSERT INTO t (id) VALUES (?)", [count])

    with concurrent.futures.ThreadPoolExecutor(4) as threads:
        list(threads.map(count_up, range(4)))
        list(threads.map(lambda _: db.execute("INSERT INTO t (name) VALUES (1)"), range(40)))
    db.commit()
    assert ids(db) == list(range(80))


def test_the_child_of_a_fork_is_refused_and_ends(tmp_path: Path) -> None:
    program = f"""
        import os, sys, threading, ringlite
        db, busy = ringlite.connect("data"), ringlite.connect("data")
        threading.excepthook = lambda _: None
        threading.Thread(target=busy.execute, args=[{ENDLESS!r}], daemon=True).start()
        db.execute("CREATE TABLE t (id)")
        db.execute("INSERT INTO t VALUES (1)")
        if os.fork() == 0:
            for call in db.commit, busy.cursor, busy.interrupt, lambda: ringlite.connect("own"):
                try:
                    call()
                except ringlite.ProgrammingError as error:
                    print("forked" in str(error))
            db.close()
            del db, busy
            sys.exit(0)
        print(os.wait()[1])
        db.commit()
        print(db.execute("SELECT * FROM t").fetchall())
    """
    assert output_of(program, tmp_path).split() == ["True"] * 4 + ["0", "[(1,)]"]


def test_the_interpreter_ends_and_stops_its_nodes_first(tmp_path: Path) -> None:
    program = f"""
        import contextlib, threading, ringlite
        node = ringlite.Node("data", statement_timeout=0, read_timeout="1h", slow_statement=0)
        db = node.connect()
        db.executescript("CREATE TABLE t (id); INSERT INTO t VALUES (1)")
        db.execute("INSERT INTO t VALUES (2)")

        def repeat(sql):
            own = node.connect()
            started.release()
            while True:
                with contextlib.suppress(ringlite.Error):
                    own.execute(sql)

        started = threading.Semaphore(0)
        for sql in {ENDLESS!r}, "SELECT 1", "DELETE FROM t":
            threading.Thread(target=repeat, args=[sql], daemon=True).start()
            started.acquire()
    """
    assert output_of(program, tmp_path) == ""
    # Only a stop moves the newest rows into the file.
    reader = """
        import sqlite3
        print(sqlite3.connect("data/shard-0/databases/main").execute("SELECT * FROM t").fetchall())
    """
    assert output_of(reader, tmp_path) == "[(1,)]\n"


@pytest.mark.parametrize(
    "call",
    [
        "db.executemany('INSERT INTO t VALUES (?)', (spin() for _ in 'a'))",
        "db.executemany('INSERT INTO t VALUES (?)', Spinning())",
        "db.execute('SELECT ?', [Spinning()])",
        "db.backup(Spinning())",
        "sys.setprofile(spin_in_exception_for) or db.execute('SELECT * FROM missing')",
    ],
    ids=["next", "iter", "adapter", "path", "error"],
)
def test_a_daemon_thread_may_be_in_python_code_below_a_call_at_exit(
    tmp_path: Path, call: str
) -> None:
    program = f"""
        import sys, threading, time, ringlite
        db = ringlite.connect("data", check_same_thread=False)
        db.execute("CREATE TABLE t (id)")
        started = threading.Event()

        def spin(*_):
            started.set()
            while True:
                pass

        def spin_in_exception_for(frame, *_):
            if frame.f_code.co_name == "exception_for":
                spin()

        class Spinning:
            __iter__ = __conform__ = __fspath__ = spin

        class SlowExit:
            def __del__(self, sleep=time.sleep):
                sleep(0.2)

        sys.modules["slow_exit"] = SlowExit()
        threading.Thread(target=lambda: {call}, daemon=True).start()
        started.wait()
    """
    assert output_of(program, tmp_path) == ""
