"""PEP 249, on a node that leads and on one that does not."""

import datetime
import pickle
import sqlite3
from pathlib import Path
from typing import Any

import pytest
import ringlite
from conftest import ids

STEPS: list[tuple[str, Any]] = [
    ("CREATE TABLE u (a, at DATETIME, is_on BOOLEAN)", ()),
    ("INSERT INTO t VALUES (?, ?), (?, ?)", (5, "größe", 9, b"\0\xff")),
    ("SELECT * FROM t", ()),
    ("/* why */ replace INTO t VALUES (:id, :name)", {"id": 9, "name": -0.25, "more": 1}),
    ("UPDATE t SET name = ?2 WHERE id > ?1", [0, None]),
    ("SELECT :a AS a, @b AS b, $a", {"a": -(2**63), "b": True}),
    ("SELECT id AS no_row FROM t WHERE 0", ()),
    ("DELETE FROM t WHERE id = 5 RETURNING id, 'RETURNING'", ()),
    ("UPDATE t SET name = 'RETURNING'", ()),
    ("INSERT INTO u VALUES (?, '2026-01-02 03:04:05', 1), (?, 17, 0)", (bytearray(b"a"), b"")),
    ("INSERT INTO u VALUES (?, 'soon', 7), ('', 1.5, 'no')", (memoryview(b"b"),)),
    ("SELECT * FROM u", ()),
    ("SAVEPOINT s", ()),
    ("DELETE FROM t", ()),
    ("ROLLBACK TO s", ()),
    ("COMMIT", ()),
    ("PRAGMA user_version = 7", ()),
    ("PRAGMA user_version", ()),
    ("BEGIN", ()),
    ("WITH n AS (VALUES (1)) SELECT * FROM n, t;", ()),
    ("ROLLBACK", ()),
]


def test_each_step_comes_to_what_it_does_in_sqlite3(db: ringlite.Connection) -> None:
    def step(cursor: Any, sql: str, parameters: Any) -> object:
        rows = cursor.execute(sql, parameters).fetchall()
        names = cursor.description and [column[0] for column in cursor.description]
        rowid = cursor.lastrowid if " INTO " in sql else None
        count = None if "RETURNING id" in sql else cursor.rowcount
        return rows, names, count, rowid, cursor.connection.in_transaction

    reference = sqlite3.connect(":memory:")
    reference.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name)")
    ours, theirs = db.cursor(), reference.cursor()
    for sql, parameters in STEPS:
        assert step(ours, sql, parameters) == step(theirs, sql, parameters), sql
    reference.close()


def test_the_module_has_what_pep_249_names() -> None:
    assert (ringlite.apilevel, ringlite.paramstyle, ringlite.threadsafety) == ("2.0", "qmark", 2)
    for name, theirs in vars(sqlite3).items():
        if name.endswith(("Error", "Warning")):
            ours = getattr(ringlite, name)
            assert ours.__base__.__name__ == theirs.__base__.__name__
            assert getattr(ringlite.Connection, name) is ours
    assert not issubclass(ringlite.OutcomeUnknownError, ringlite.RetryableError)
    moment = datetime.datetime(2026, 1, 2, 3, 4, 5)
    assert ringlite.TimestampFromTicks(moment.timestamp()) == moment
    assert ringlite.DateFromTicks(moment.timestamp()) == ringlite.Date(2026, 1, 2)
    assert ringlite.TimeFromTicks(moment.timestamp()) == ringlite.Time(3, 4, 5)


def test_columns_have_types_and_times_are_stored_as_text(db: ringlite.Connection) -> None:
    db.execute("CREATE TABLE u (a, b, c, d)")
    times = ringlite.Timestamp(2026, 1, 2, 3, 4), ringlite.Date(2026, 1, 2), ringlite.Time(3, 4)
    db.execute("INSERT INTO u VALUES (NULL, 1.5, ?, NULL)", [ringlite.Binary(b"a")])
    db.execute("INSERT INTO u (a) VALUES ('a')")
    description = db.execute("SELECT *, rowid FROM u").description or ()
    types = ringlite.STRING, ringlite.NUMBER, ringlite.BINARY, None
    assert [column[1] for column in description] == [*types, ringlite.ROWID]
    assert description[0][1] not in (ringlite.NUMBER, ringlite.DATETIME)
    assert {len(column) for column in description} == {7}
    texts = "2026-01-02 03:04:00", "2026-01-02", "03:04:00"
    assert db.execute("SELECT ?, ?, ?", times).fetchone() == texts


def test_rows_are_fetched_in_any_portions(db: ringlite.Connection) -> None:
    cursor = db.executemany("INSERT INTO t (id) VALUES (:n)", ({"n": n} for n in range(8)))
    assert (cursor.rowcount, cursor.description, cursor.fetchone()) == (8, None, None)
    cursor.execute("SELECT id FROM t")
    assert (cursor.fetchone(), cursor.fetchmany(), next(cursor)) == ((0,), [(1,)], (2,))
    cursor.arraysize = 2
    assert (cursor.fetchmany(), cursor.fetchmany(1)) == ([(3,), (4,)], [(5,)])
    assert (cursor.fetchall(), cursor.fetchall(), cursor.fetchone()) == ([(6,), (7,)], [], None)
    assert cursor.execute("DELETE FROM t WHERE id < 3 RETURNING id").rowcount == 3
    assert cursor.execute("WITH n AS (SELECT 3) DELETE FROM t WHERE id IN n").rowcount == 1
    assert cursor.executemany("DELETE FROM t WHERE id > ? RETURNING 1", [[6], [4]]).rowcount == 3


def test_a_row_has_names(db: ringlite.Connection) -> None:
    db.row_factory = ringlite.Row
    row, same = db.execute("SELECT 1 AS Id, 'a' AS name UNION ALL SELECT 1, 'a'")
    assert (row["id"], row[-1], row[:1], tuple(row)) == (1, "a", (1,), (1, "a"))
    assert (dict(row), {row, same}) == ({"Id": 1, "name": "a"}, {row})
    with pytest.raises(IndexError, match="no column 'age'"):
        row["age"]


def test_a_transaction_is_seen_when_it_commits(
    db: ringlite.Connection, node: ringlite.Node, name: str
) -> None:
    other = node.connect(name)
    with db:
        db.execute("INSERT INTO t (id) VALUES (1)")
        assert (ids(db), ids(other)) == ([1], [])
    with pytest.raises(ZeroDivisionError), db:
        db.execute("WITH n AS (SELECT 2) INSERT INTO t (id) SELECT * FROM n")
        raise ZeroDivisionError
    db.execute("INSERT INTO t (id) VALUES (3)")
    db.close()
    other.autocommit = True
    other.execute("INSERT INTO t (id) VALUES (4)")
    with pytest.raises(ringlite.IntegrityError):
        other.executemany("INSERT INTO t (id) VALUES (?)", [(5,), (5,)])
    other.executemany("INSERT INTO t (id) VALUES (?)", [(6,)])
    assert (other.in_transaction, ids(other)) == (False, [1, 4, 6])


def test_nothing_commits_of_a_transaction_that_an_error_has_ended(db: ringlite.Connection) -> None:
    db.execute("INSERT INTO t (id) VALUES (1)")
    with pytest.raises(ringlite.IntegrityError):
        db.execute("INSERT OR ROLLBACK INTO t (id) VALUES (1)")
    with pytest.raises(ringlite.RetryableError, match="earlier error"):
        db.execute("INSERT INTO t (id) VALUES (2)")
    with pytest.raises(ringlite.RetryableError, match="earlier error"):
        db.commit()
    assert ids(db) == []


def test_a_block_whose_commit_is_refused_is_rolled_back(db: ringlite.Connection) -> None:
    db.execute("CREATE TABLE u (id REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    with pytest.raises(ringlite.IntegrityError, match="FOREIGN KEY"), db:
        db.execute("INSERT INTO u VALUES (1)")
    assert not db.in_transaction


def test_a_script_keeps_what_it_has_committed(db: ringlite.Connection) -> None:
    db.execute("INSERT INTO t (id) VALUES (1)")
    with pytest.raises(ringlite.OperationalError, match="no such table"):
        db.executescript("""
            PRAGMA journal_mode = WAL; SELECT ';'; INSERT INTO t (id) VALUES (2);
            BEGIN; DELETE FROM t; DELETE FROM missing; COMMIT""")
    assert (db.in_transaction, ids(db)) == (False, [1, 2])


def test_each_error_has_its_class(db: ringlite.Connection) -> None:
    cases: list[tuple[str, Any, type[Exception], str]] = [
        ("SELEC", (), ringlite.OperationalError, "syntax error"),
        ("INSERT INTO t (id) VALUES ('a')", (), ringlite.IntegrityError, "mismatch"),
        ("SELECT zeroblob(1e9)", (), ringlite.DataError, "too big"),
        ("VALUES (zeroblob(4e7)), (zeroblob(4e7))", (), ringlite.DataError, "in parts"),
        ("PRAGMA journal_mode = DELETE", (), ringlite.NotSupportedError, "WAL"),
        ("SELECT 1; SELECT 2", (), ringlite.ProgrammingError, "several statements"),
        ("SELECT ?", (), ringlite.ProgrammingError, "takes 1 parameters, and 0"),
        ("SELECT ?", "a", ringlite.ProgrammingError, r"\(value,\)"),
        ("SELECT ?", {"a": 1}, ringlite.ProgrammingError, "pass a sequence"),
        ("SELECT :a", {"b": 1}, ringlite.ProgrammingError, ":a has no value"),
        ("SELECT ?", [[]], ringlite.ProgrammingError, "type list"),
        ("SELECT ?", [2**63], OverflowError, "too (large|big)"),
        ("SELECT ?", ["\ud800"], UnicodeEncodeError, "surrogate"),
    ]
    for sql, parameters, kind, words in cases:
        with pytest.raises(kind, match=words) as raised:
            db.execute(sql, parameters)
        assert raised.type is kind
    with pytest.raises(ringlite.ProgrammingError, match="use execute"):
        db.executemany("SELECT ?", [[1]])
    with pytest.raises(ringlite.IntegrityError) as violated:
        db.execute("INSERT INTO t (id) VALUES (1), (1)")
    assert pickle.loads(pickle.dumps(violated.value)).sqlite_errorcode == 1555


def test_what_is_closed_says_so(db: ringlite.Connection) -> None:
    with db.cursor() as cursor:
        cursor.execute("SELECT 1")
    with pytest.raises(ringlite.ProgrammingError, match="cursor is closed"):
        cursor.fetchone()
    left = db.execute("SELECT 1")
    db.close()
    for call in db.cursor, db.commit, db.rollback, left.fetchall, lambda: db.execute("SELECT 1"):
        with pytest.raises(ringlite.ProgrammingError, match="connection is closed"):
            call()


def test_sqlite3_reads_a_backup(db: ringlite.Connection, tmp_path: Path) -> None:
    with db:
        db.execute("INSERT INTO t VALUES (1, 'a')")
    db.execute("INSERT INTO t VALUES (2, 'not committed')")
    db.backup(tmp_path / "copy.db")
    copy = sqlite3.connect(tmp_path / "copy.db")
    assert copy.execute("SELECT * FROM t").fetchall() == [(1, "a")]
    copy.close()
