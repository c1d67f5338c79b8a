"""Functions, aggregates and collations of the application."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import ringlite
from conftest import Connect
from functions import FUNCTIONS, used_by_callbacks


def test_each_kind_runs(connect: Connect) -> None:
    db = connect(autocommit=True)
    db.executescript("""
        CREATE TABLE t (n, name COLLATE by_length);
        CREATE INDEX titles ON t (title(name));
        INSERT INTO t VALUES (2, 'tea'), (3, 'go'), (7, 'rice')""")
    titles = db.execute("SELECT title(name) FROM t ORDER BY name").fetchall()
    assert titles == [("Go",), ("Tea",), ("Rice",)]
    groups = db.execute("SELECT product(n) FROM t GROUP BY n % 2").fetchall()
    assert groups == [(2,), (21,)]
    assert db.execute("SELECT product(n) FROM t WHERE 0").fetchone() == (None,)
    for value in None, 2**63 - 1, 0.5, "a\0é", b"\0\xff":
        assert db.execute("SELECT last(1, ?)", [value]).fetchone() == (value,)
    with pytest.raises(ringlite.OperationalError, match="non-deterministic"):
        db.execute("CREATE INDEX lasts ON t (last(n))")
    with pytest.raises(ringlite.OperationalError, match="index out of range"):
        db.execute("SELECT last()")


def test_a_callback_cannot_use_a_connection(connect: Connect) -> None:
    used_by_callbacks.append(db := connect())
    for sql in "SELECT reenter()", "SELECT reentrant(1)":
        for transaction in contextlib.nullcontext, db.begin:
            transaction()
            with pytest.raises(ringlite.OperationalError, match="cannot use a connection"):
                db.execute(sql)
            db.rollback()
    assert db.execute("SELECT title('a')").fetchone() == ("A",)
    used_by_callbacks.pop().close()


def test_create_function_accepts_only_what_the_node_provides(connect: Connect) -> None:
    db = connect()
    db.create_function("REGEXP", 2, max, deterministic=True)
    db.create_function("floor", 1, max)
    db.create_function("title", 1, str.title)
    db.create_aggregate("percentile", 2, list)
    assert db.execute("SELECT 'a' REGEXP '^a', floor(1.5)").fetchone() == (1, 1)
    for name, count in ("regexp", 3), ("percentile", 2), ("lower", 1), ("trim", 2), ("match", 2):
        with pytest.raises(ringlite.NotSupportedError, match=f"{name} with {count} arguments"):
            db.create_function(name, count, max)
    with pytest.raises(ringlite.NotSupportedError):
        db.create_function("regexp", 2, None)
    with pytest.raises(ringlite.NotSupportedError):
        db.create_aggregate("regexp", 2, list)


def test_connections_to_a_directory_share_its_functions(tmp_path: Path) -> None:
    db = ringlite.connect(tmp_path, functions=FUNCTIONS)
    for same in FUNCTIONS, []:
        assert ringlite.connect(tmp_path, functions=same).execute("SELECT last(1)").fetchone()
    with pytest.raises(ringlite.ProgrammingError, match="other functions"):
        ringlite.connect(tmp_path, functions=FUNCTIONS[:1])
    with pytest.raises(ringlite.NotSupportedError, match=r"functions=\[ringlite.Function"):
        db.create_function("other", 1, str.title)
    db.close()
    with pytest.raises(ringlite.ProgrammingError, match="wrap it"):
        ringlite.Node(tmp_path, functions=[str.title])  # type: ignore[list-item]


def test_a_deep_statement_calls_a_function_on_a_thread_with_a_small_stack(connect: Connect) -> None:
    def chain(links: int) -> str:
        tables = (f", c{at + 1} AS (SELECT a{' + 1' * 900} AS a FROM c{at})" for at in range(links))
        return f"WITH c0 AS (SELECT last(a) AS a FROM t){''.join(tables)} SELECT a FROM c{links}"

    def work() -> None:
        db = connect(autocommit=False)
        db.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (0)")
        assert db.execute(chain(6)).fetchall() == [(5400,)]
        with pytest.raises(ringlite.DataError, match="nested too deeply"):
            db.execute(chain(150))
        db.close()

    usual = threading.stack_size(256 << 10)
    try:
        with ThreadPoolExecutor(1) as thread:
            thread.submit(work).result()
    finally:
        threading.stack_size(usual)
