"""The arguments, attributes and methods that sqlite3 adds to PEP 249."""

import concurrent.futures
import datetime
import decimal
import enum
import random
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import ringlite
from conftest import Connect, ids


@pytest.fixture(autouse=True)
def _restore_registries() -> Iterator[None]:
    adapters, converters = dict(ringlite.adapters), dict(ringlite.converters)
    yield
    ringlite._adapters.overridden_types.clear()
    ringlite.adapters.clear()
    ringlite.adapters.update(adapters)
    ringlite.converters.clear()
    ringlite.converters.update(converters)


def test_isolation_level_is_another_name_for_autocommit(connect: Connect) -> None:
    db, other = connect(isolation_level="immediate"), connect(isolation_level=None)
    other.executescript("CREATE TABLE t (id)")
    other.execute("INSERT INTO t VALUES (1)")
    db.execute("INSERT INTO t VALUES (2)")
    assert (db.isolation_level, other.autocommit, ids(other)) == ("IMMEDIATE", True, [1])
    db.isolation_level = None
    assert ids(other) == [1, 2]
    with pytest.raises(ValueError, match="DEFERRED"):
        db.isolation_level = "SERIALIZABLE"


def test_legacy_transaction_control_follows_the_isolation_level(connect: Connect) -> None:
    db = connect(autocommit=-1)
    db.execute("CREATE TABLE t (id)")
    db.execute("INSERT INTO t VALUES (1)")
    db.rollback()
    assert ids(db) == []
    legacy = ringlite.LEGACY_TRANSACTION_CONTROL
    for level in None, "DEFERRED":
        other = connect(autocommit=legacy, isolation_level=level)
        assert other.isolation_level == level
        for value in True, False:
            other.autocommit = value
            other.autocommit = legacy
            assert other.isolation_level == level


def test_turning_autocommit_on_commits(connect: Connect) -> None:
    db = connect()
    db.execute("CREATE TABLE t (id PRIMARY KEY, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    db.execute("INSERT INTO t VALUES (1, NULL)")
    db.autocommit = True
    db.execute("INSERT INTO t VALUES (2, NULL)")
    db.close()
    db = connect()
    assert ids(db) == [1, 2]
    db.execute("INSERT INTO t VALUES (3, 9)")
    with pytest.raises(ringlite.IntegrityError):
        db.autocommit = True
    assert (db.autocommit, db.in_transaction) == (False, True)
    db.close()


def test_an_option_that_cannot_take_effect_is_an_error(node: ringlite.Node, url: str) -> None:
    cases: list[tuple[dict[str, Any], str]] = [
        ({"autocommit": True, "isolation_level": "DEFERRED"}, "contradicts"),
        ({"detect_types": 4}, "PARSE_DECLTYPES"),
        ({"shards": 2}, "not an option"),
        ({"functions": [ringlite.Function("f", 0, int)]}, "Node"),
    ]
    for options, words in cases:
        with pytest.raises(ringlite.ProgrammingError, match=words):
            node.connect(**options)
        with pytest.raises(ringlite.ProgrammingError, match=words):
            ringlite.connect(url, **options)
    with pytest.raises(ringlite.NotSupportedError, match="file:"):
        ringlite.connect("file:data?mode=ro", uri=True)


def test_timeout_limits_the_wait_for_the_write_lock(connect: Connect) -> None:
    holder, waiter = connect(), connect(timeout=0.05)
    holder.execute("CREATE TABLE t (id)")
    holder.execute("INSERT INTO t VALUES (1)")
    for waiter.autocommit in False, True:
        with pytest.raises(ringlite.RetryableError) as busy:
            waiter.execute("INSERT INTO t VALUES (2)")
        assert busy.value.sqlite_errorcode == ringlite.SQLITE_BUSY
        assert busy.value.sqlite_errorname == "SQLITE_BUSY"
    holder.commit()
    waiter.execute("INSERT INTO t VALUES (3)")
    assert ids(holder) == [1, 3]


def test_converters_follow_declared_types_and_column_names(connect: Connect) -> None:
    ringlite.register_converter("Money", lambda data: decimal.Decimal(data.decode()))
    db = connect(detect_types=ringlite.PARSE_DECLTYPES | ringlite.PARSE_COLNAMES)
    db.execute("CREATE TABLE t (at TIMESTAMP, day date, price MONEY(5, 2), plain)")
    row = datetime.datetime(2026, 1, 2, 3, 4, 5, 60), datetime.date(2026, 1, 2), 0.1, "a"
    converted = (*row[:2], decimal.Decimal("0.1"), "a")
    assert db.execute("INSERT INTO t VALUES (?, ?, ?, ?) RETURNING *", row).fetchone() == converted
    assert db.cursor(stream=True).execute("SELECT * FROM t").fetchall() == [converted]
    cursor = db.execute('SELECT 7 AS "a b [money]", NULL AS "c [money]", day || \'\' FROM t')
    assert repr(cursor.fetchone()) == "(Decimal('7'), None, '2026-01-02')"
    assert [column[0] for column in cursor.description or ()][:2] == ["a b", "c"]
    db.commit()
    connect().executescript("DROP TABLE t; CREATE TABLE t (at); INSERT INTO t VALUES ('soon')")
    assert db.execute("SELECT * FROM t").fetchall() == [("soon",)]
    connect().executescript("ALTER TABLE t ADD day DATE DEFAULT '2026-01-02'")
    assert db.cursor(stream=True).execute("SELECT * FROM t").fetchall() == [("soon", row[1])]
    connect().executescript("ALTER TABLE t DROP at")
    db.autocommit = True
    assert db.execute("DELETE FROM t RETURNING *").fetchall() == [row[1:2]]
    db.executescript("CREATE TEMP TABLE u (day DATE); INSERT INTO u VALUES ('2026-01-02')")
    assert db.execute("SELECT * FROM u").fetchall() == [row[1:2]]
    with pytest.raises(ringlite.OperationalError, match="no such table: missing"):
        db.execute("SELECT * FROM missing")


def test_adapters_convert_parameters(db: ringlite.Connection) -> None:
    class Colour(enum.IntEnum):
        RED = 1

    class Point:
        def __conform__(self, protocol: object) -> str | None:
            return "1;2" if protocol is ringlite.PrepareProtocol else None

    class Loud(str):
        def __conform__(self, _: object) -> str:
            return self.upper()

    assert db.execute("SELECT ?, ?", [Colour.RED, Point()]).fetchone() == (1, "1;2")
    assert db.execute("SELECT ?", [Loud("a")]).fetchone() == ("A",)
    ringlite.register_adapter(datetime.date, datetime.date.toordinal)
    assert db.execute("SELECT :a", {"a": datetime.date.min}).fetchone() == (1,)
    ringlite.register_adapter(Colour, lambda colour: colour.name)
    ringlite.register_adapter(float, round)
    db.executemany("INSERT INTO t VALUES (?, ?)", [(1.2, Colour.RED)])
    assert db.execute("SELECT *, ? FROM t", [2.7]).fetchone() == (1, "RED", 3)


def test_an_adapter_applies_once_if_parameters_are_inlined(db: ringlite.Connection) -> None:
    ringlite.register_adapter(str, lambda text: text + "!")
    select = f"SELECT ?, 0 IN ({', '.join('?' * 32766)}), ?"
    assert db.execute(select, ["a", *[1] * 32766, "b"]).fetchone() == ("a!", 0, "b!")


def test_factories_and_subclasses(connect: Connect) -> None:
    class Counting(ringlite.Cursor):
        def count(self) -> int:
            return len(self.fetchall())

    class Binary(ringlite.Connection):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options)
            self.text_factory = bytes

    db = connect(factory=Binary, cached_statements=5, read_level="leader")
    assert isinstance(db, Binary)
    assert db.execute("SELECT 'é', 1").fetchone() == ("é".encode(), 1)
    assert db.cursor(Counting).execute("VALUES (1), (2)").count() == 2


def test_check_same_thread(node: ringlite.Node) -> None:
    db = node.connect(check_same_thread=True)
    with concurrent.futures.ThreadPoolExecutor() as threads:
        for call in db.cursor, db.close, db.execute("SELECT 1").fetchone:
            with pytest.raises(ringlite.ProgrammingError, match="another thread"):
                threads.submit(call).result()
        threads.submit(db.interrupt).result()


def test_counts_start_at_zero_also_in_a_pooled_session(
    node: ringlite.Node, name: str, url: str
) -> None:
    for is_remote in [False, True] * 2:
        db = ringlite.connect(url) if is_remote else node.connect(name)
        assert db.execute("SELECT last_insert_rowid(), changes()").fetchone() == (0, 0)
        assert db.total_changes == 0
        with db:
            db.execute("CREATE TABLE IF NOT EXISTS counted (a)")
            db.execute("INSERT INTO counted VALUES (1), (2)")
        assert db.total_changes == 2
        db.close()


def test_the_trace_has_implicit_statements(db: ringlite.Connection) -> None:
    traced: list[str] = []
    db.set_trace_callback(traced.append)
    insert = "INSERT INTO t (id) VALUES (?)"
    with db:
        db.executemany(insert, [[1], [2]])
    db.execute(insert, [3])
    db.rollback()
    begin = "BEGIN IMMEDIATE"
    assert traced == [begin, insert, insert, "COMMIT", begin, insert, "ROLLBACK"]


def test_sqlite3_loads_a_dump(db: ringlite.Connection, tmp_path: Path) -> None:
    db.executescript("""
        CREATE TABLE "a""b" (id INTEGER PRIMARY KEY AUTOINCREMENT, "it's", twice AS (id * 2));
        INSERT INTO "a""b" VALUES (1, x'00ff'), (2, 'a''b'), (3, 0.1), (9, NULL);
        DELETE FROM "a""b" WHERE id = 9;
        CREATE TRIGGER copy AFTER INSERT ON "a""b" BEGIN INSERT INTO t VALUES (NULL, 1); END;
        ANALYZE""")
    copy = sqlite3.connect(tmp_path / "copy.db")
    copy.executescript("\n".join(db.iterdump()))
    for table in '"a""b"', "t", "sqlite_sequence":
        sql = f"SELECT * FROM {table}"
        assert copy.execute(sql).fetchall() == db.execute(sql).fetchall()
    copy.close()


def test_a_dump_keeps_text_with_nul_or_invalid_utf8(connect: Connect, url: str) -> None:
    db = connect()
    db.execute("CREATE TABLE t (a)")
    values = [b"\xe9", b"a\0b", b"\0", b"'\xff\0", b"", b"'", b"NULL", "é\r\n".encode()]
    with db:
        db.executemany("INSERT INTO t VALUES (CAST(?1 AS TEXT)), (?1)", zip(values))
    sql = "SELECT typeof(a), hex(a) FROM t"
    for copy in sqlite3.connect(":memory:"), ringlite.connect(f"{url}.copy"):
        copy.executescript("\n".join(db.iterdump()))
        assert copy.execute(sql).fetchall() == db.execute(sql).fetchall()
        copy.close()


def test_complete_statement_agrees_with_sqlite3() -> None:
    generator = random.Random(1)
    words = [";", ";", ";", "; end;", "create trigger x", "explain create temp trigger y", "end"]
    words += ["select", "'", '"', "`", "[", "]", "--", "\n", "/*", "*/", "é"]
    for _ in range(5000):
        sql = " ".join(generator.choices(words, k=generator.randrange(8)))
        # SQLite 3.54 does not let the end of the text end a comment.
        assert ringlite.complete_statement(sql) == sqlite3.complete_statement(sql + "\n"), sql


def test_constants_agree_with_sqlite3() -> None:
    ours = {name: value for name, value in vars(ringlite).items() if name.startswith("SQLITE_")}
    assert len(ours) > 100
    assert ours == {name: getattr(sqlite3, name, value) for name, value in ours.items()}


def test_a_blob_behaves_like_a_bytearray(connect: Connect) -> None:
    generator = random.Random(1)
    db, model = connect(), bytearray(20)
    db.execute("CREATE TABLE t (data)")
    db.execute("INSERT INTO t VALUES (?)", [model])
    with db.blobopen("t", "data", 1) as blob:
        for _ in range(40):
            ends = generator.randint(-22, 22), generator.randint(-22, 22)
            part = slice(*ends, generator.choice([1, 1, 3, -1, -2]))
            assert blob[part] == model[part]
            blob[part] = model[part] = bytes(generator.choices(b"\0a\xff", k=len(model[part])))
        blob.seek(5)
        assert (blob.read(), blob.read()) == (bytes(model[5:]), b"")
        assert db.execute("SELECT data FROM t").fetchone() == (model,)
        db.execute("DELETE FROM t")
        with pytest.raises(ringlite.OperationalError, match="deleted or resized"):
            blob[0] = 1
    db.close()
