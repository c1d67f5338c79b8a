"""Connections to a running cluster."""

import contextlib
import os
import sqlite3
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import ringlite
from conftest import ENDLESS, follower_of, ids, output_of
from test_dbapi import test_each_step_comes_to_what_it_does_in_sqlite3 as compare_with_sqlite3
from test_process import assert_ctrl_c_stops
from test_values import test_every_value_round_trips as round_trip_values


@pytest.fixture
def db(url: str) -> ringlite.Connection:
    db = ringlite.connect(url)
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name)")
    return db


def test_statements_behave_as_in_sqlite3(db: ringlite.Connection) -> None:
    compare_with_sqlite3(db)


def test_values_round_trip(db: ringlite.Connection) -> None:
    round_trip_values(db)


def test_a_follower_is_enough(
    db: ringlite.Connection, cluster: ringlite.Cluster, name: str, tmp_path: Path
) -> None:
    other = ringlite.connect(f"ringlite://{follower_of(cluster).address}", name)
    with other:
        other.execute("INSERT INTO t (id) VALUES (1)")
    with pytest.raises(ringlite.IntegrityError), other:
        other.execute("INSERT INTO t (id) VALUES (1)")
    db.read_after(other.position)
    assert ids(db) == [1]
    db.backup(tmp_path / "copy.db")
    with contextlib.closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
        assert copy.execute("SELECT id FROM t").fetchall() == [(1,)]


def test_a_url_defaults_to_the_database_of_the_shell(cluster: ringlite.Cluster, name: str) -> None:
    node = cluster.leader()
    url = f"ringlite://{node.address}"
    node.connect("main.db").execute(f"CREATE VIEW {name} AS SELECT 'shell'")
    node.connect().execute(f"CREATE VIEW {name} AS SELECT 'embedded'")
    connections = ringlite.connect(url), ringlite.Connection(url), ringlite.connect(url, "main")
    found = [db.execute(f"SELECT * FROM {name}").fetchone()[0] for db in connections]
    assert found == ["shell", "shell", "embedded"]


def test_ctrl_c_stops_a_statement(db: ringlite.Connection) -> None:
    assert_ctrl_c_stops(lambda: db.execute(ENDLESS))
    assert ids(db) == []


def test_an_interrupt_between_two_fetches_ends_a_stream(db: ringlite.Connection) -> None:
    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200000)"
    cursor = db.cursor(stream=True).execute(f"{numbers} SELECT i FROM n")
    assert cursor.fetchone() == (1,)
    db.interrupt()
    with pytest.raises(ringlite.OperationalError, match="interrupted"):
        cursor.fetchall()
    assert ids(db) == []


def test_a_begin_that_raises_leaves_no_transaction(
    db: ringlite.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = db._session

    class Interrupted:
        """Raises as a signal's handler does when the BEGIN returns."""

        def __getattr__(self, name: str) -> Any:
            return getattr(session, name)

        def begin(self) -> None:
            session.begin()
            raise KeyboardInterrupt

        def query(self, *arguments: Any) -> None:
            session.query(*arguments)
            raise KeyboardInterrupt

    monkeypatch.setattr(db, "_session", Interrupted())
    db.commit()
    for begin in db.begin, lambda: db.execute("BEGIN IMMEDIATE"):
        with pytest.raises(KeyboardInterrupt):
            begin()
        assert not db.in_transaction


def test_a_new_connection_inherits_no_state(db: ringlite.Connection, url: str) -> None:
    db.close()
    changes = "PRAGMA foreign_keys = OFF", "CREATE TEMP TABLE t (id)", "INSERT INTO t VALUES (1, 1)"
    for sql in changes:
        with contextlib.closing(ringlite.connect(url)) as used:
            used.execute(sql)
        with contextlib.closing(ringlite.connect(url)) as new:
            assert new.execute("PRAGMA foreign_keys").fetchone() == (1,)
            assert new.execute("SELECT count(name) FROM t").fetchone() == (0,)
            assert not new.in_transaction


def test_a_connection_in_use_at_a_fork_is_closed_in_the_child(url: str, tmp_path: Path) -> None:
    program = f"""
        import os, threading, time, ringlite
        busy = ringlite.connect({url!r})
        threading.Thread(target=busy.execute, args=[{ENDLESS!r}], daemon=True).start()
        while not busy._session.is_running():
            time.sleep(0.01)
        if os.fork() == 0:
            try:
                busy.execute("SELECT 1")
            except ringlite.ProgrammingError as error:
                print(error)
            busy.close()
            raise SystemExit
        print(os.wait()[1])
    """
    assert output_of(program, tmp_path) == "the connection is closed: open another one\n0\n"


def test_connections_survive_a_fork(db: ringlite.Connection, url: str, tmp_path: Path) -> None:
    program = f"""
        import os, threading, ringlite
        embedded = ringlite.connect("data")
        idle, writing, locked = (ringlite.connect({url!r}) for _ in range(3))
        ringlite.connect({url!r}).close()
        idle.execute("SELECT 1")
        writing.execute("INSERT INTO t (id) VALUES (1)")

        def items():
            is_locked.set()
            threading.Event().wait()
            yield ()

        is_locked = threading.Event()
        arguments = "DELETE FROM t", items()
        threading.Thread(target=locked.executemany, args=arguments, daemon=True).start()
        is_locked.wait()
        if os.fork() == 0:
            for one in idle, locked, ringlite.connect({url!r}):
                print(one.execute("SELECT count(*) FROM t").fetchone()[0])
            try:
                writing.commit()
            except ringlite.Error:
                print("rejected")
            idle.close()
            writing.close()
            raise SystemExit
        print(os.wait()[1])
        writing.commit()
        print(idle.execute("SELECT count(*) FROM t").fetchone()[0])
    """
    assert output_of(program, tmp_path).split() == ["0", "0", "0", "rejected", "0", "1"]
    assert ids(db) == [1]


def test_a_child_has_its_own_write_ids_and_no_thread(
    db: ringlite.Connection, url: str, tmp_path: Path
) -> None:
    program = f"""
        import os, ringlite
        threads = len(os.listdir("/proc/self/task"))
        db = ringlite.connect({url!r}, autocommit=True)
        db.execute("INSERT INTO t (id) VALUES (1)")
        for number in 2, 3:
            if os.fork() == 0:
                db.execute("INSERT INTO t (id) VALUES (?)", [number])
                raise SystemExit
            assert os.wait()[1] == 0
        db.execute("INSERT INTO t (id) VALUES (4)")
        print(len(os.listdir("/proc/self/task")) - threads)
    """
    assert output_of(program, tmp_path) == "0\n"
    assert ids(db) == [1, 2, 3, 4]


def test_a_connection_survives_a_killed_leader(tmp_path: Path) -> None:
    members = dict(enumerate(ringlite._native.free_addresses(3), start=1))
    program = f"""if True:
        import sys, ringlite
        node = ringlite.Node(sys.argv[1], id=sys.argv[1], cluster={members}, election_timeout="1s")
        for _ in sys.stdin:
            print(node.wait_for_leader(60), flush=True)
    """
    with contextlib.ExitStack() as stack:
        pipe = subprocess.PIPE
        processes = {}
        for number in members:
            command = [sys.executable, "-c", program, str(number)]
            process = subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe, bufsize=0)
            processes[number] = stack.enter_context(process)
            stack.callback(process.kill)
        assert process.stdin
        assert process.stdout
        process.stdin.write(b"\n")
        leader = processes[int(process.stdout.readline())]
        url = f"ringlite://{','.join(members.values())}"
        db, idle = ringlite.connect(url), ringlite.connect(url)
        db.executescript("CREATE TABLE t (id); INSERT INTO t VALUES (1)")
        idle.execute("PRAGMA foreign_keys = OFF")
        idle.executescript("CREATE TEMP TABLE u (id); INSERT INTO u VALUES (1)")
        counting = ringlite.connect(url)
        counting.executescript("CREATE TABLE v (id); INSERT INTO v (rowid) VALUES (7)")
        ringlite.connect(url).close()
        db.execute("INSERT INTO t VALUES (2)")
        leader.kill()
        leader.wait()
        with pytest.raises(ringlite.RetryableError), db:
            db.execute("INSERT INTO t VALUES (3)")
        with db:
            db.execute("INSERT INTO t VALUES (4)")
        assert counting.execute("SELECT last_insert_rowid(), total_changes()").fetchone() == (7, 1)
        for statement in ("DELETE FROM u", "SELECT 1"):
            with pytest.raises(ringlite.StateLostError):
                idle.execute(statement)
        idle.reset_session()
        assert ids(idle) == ids(ringlite.connect(url)) == [1, 4]
        assert idle.execute("PRAGMA foreign_keys").fetchone() == (0,)
        # Another thread that has seen the same loss resets it too, later.
        idle.executescript("CREATE TEMP TABLE u (id); INSERT INTO u VALUES (5)")
        idle.reset_session()
        assert idle.execute("SELECT id FROM u").fetchall() == [(5,)]


def test_tls_and_users(tmp_path: Path) -> None:
    def run(*arguments: str) -> None:
        command = [os.environ["RINGLITE"], *arguments]
        subprocess.run(command, cwd=tmp_path, check=True, timeout=60)

    def files(owner: str) -> dict[str, Any]:
        pair = {"tls_cert": tmp_path / f"{owner}.pem", "tls_key": tmp_path / f"{owner}.key"}
        return {"tls_ca": tmp_path / "ca.pem", **pair}

    run("certificates", ".", "--host", "127.0.0.1", "--client", "root")
    password = "s3cret/@:?#é"
    (tmp_path / "password").write_text(password)
    with ringlite.Node(tmp_path / "data", listen="127.0.0.1:0", **files("127.0.0.1")) as node:
        node.connect("main.db").execute("CREATE TABLE t (id)")
        add = (
            "user",
            "add",
            "--tls-ca=ca.pem",
            "--tls-cert=client-root.pem",
            "--tls-key=client-root.key",
        )
        run(*add, str(node.address), "root")
        run(*add, str(node.address), "report", "--password-from=password", "--grant=read")
        with ringlite.connect(f"ringlite://{node.address}", **files("client-root")) as root:
            root.execute("INSERT INTO t VALUES (1)")
        root.close()
        url = f"ringlite://report:{{}}@{node.address}?tls_ca={tmp_path}/ca.pem"
        report = ringlite.connect(url.format(quote(password, safe="")))
        assert ids(report) == [1]
        with pytest.raises(ringlite.Error, match="not authorized"):
            report.execute("DELETE FROM t")
        report.close()
        # That ends the login of the idle connection.
        run("user", "remove", *add[2:], str(node.address), "report")
        run(*add, str(node.address), "report", "--password-from=password", "--grant=read")
        assert ids(ringlite.connect(url.format(quote(password, safe="")))) == [1]
        with pytest.raises(ringlite.Error, match="password") as rejected:
            ids(ringlite.connect(url.format("s3cret")))
        assert not isinstance(rejected.value, ringlite.RetryableError)
        assert "s3cret" not in repr(rejected.value)
        with pytest.raises(ringlite.Error, match="TLS"):
            ringlite.connect(f"ringlite://report:s3cret@{node.address}")
