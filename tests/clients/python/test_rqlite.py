"""rqlite's clients for Python, as they are published, on nodes of Ringlite.

All callers of rqlite's API share one database. What a test needs there it makes, and what it leaves
there the next one removes.
"""

import asyncio
import contextlib
import datetime as dt
import itertools
import json
import re
import sqlite3
import threading
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import harness
import pyrqlite.dbapi2 as pyrqlite
import pytest
import requests
from rqdb.async_connection import AsyncConnection
from rqdb.connection import Connection
from rqdb.errors import DBError
from rqdb.types import ReadConsistency
from sqlalchemy import (
    TIMESTAMP,
    Engine,
    ForeignKey,
    MetaData,
    Numeric,
    String,
    create_engine,
    delete,
    func,
    insert,
    inspect,
    select,
    text,
    update,
)
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    joinedload,
    mapped_column,
    relationship,
)

import nodes

LEADERS: list[ReadConsistency] = ["weak", "linearizable", "strong"]
"""The levels of reads that know all that was acknowledged before them, at every node."""


def leader(addresses: list[str]) -> str:
    """The address of the node that leads."""
    answer = requests.get(f"http://{addresses[0]}/leader", timeout=harness.TIMEOUT_SECONDS)
    api_address: str = answer.json()["api_addr"]
    return api_address.removeprefix("http://")


def connect(address: str, **options: Any) -> Any:
    """A connection of pyrqlite, which knows one node only."""
    host, port = address.split(":")
    return pyrqlite.connect(host=host, port=int(port), **options)


@pytest.fixture(autouse=True)
def empty(addresses: list[str]) -> None:
    cursor = connect(addresses[0]).cursor()
    cursor.execute("SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY rowid DESC")
    for (name,) in cursor.fetchall():
        cursor.execute(f'DROP TABLE "{name}"')


@pytest.fixture(params=["leader", "follower"])
def address(request: pytest.FixtureRequest, addresses: list[str]) -> str:
    """The node that a client knows."""
    is_wanted = request.param == "leader"
    at = leader(addresses)
    return next(address for address in addresses if (address == at) == is_wanted)


@pytest.fixture
def cursor(address: str) -> Any:
    return connect(address).cursor()


def test_pyrqlite_gives_values_as_their_columns_declare_them(cursor: Any) -> None:
    columns = {
        "whole INTEGER": [2**63 - 1, -(2**63), 0],
        "broken REAL": [0.1, 2.0, -1e-300],
        "words TEXT": ["it's ünïcödé 🎉 <&>", "", "NULL"],
        "bytes BLOB": [bytes(range(256)), b"", b"\0"],
        "yes BOOLEAN": [True, False, True],
        "at TIMESTAMP": [dt.datetime(2026, 1, 2, 3, 4, 5, 678901), dt.datetime(1, 1, 1), None],
        "day DATE": [dt.date(1999, 12, 31), dt.date(1, 1, 1), None],
        "since DATETIME": ["2026-01-02 03:04:05", "1999-12-31 00:00:00", None],
        "untyped": ["text", 5, 1.5],
    }
    cursor.execute(f"CREATE TABLE kept ({', '.join(columns)})")
    rows = [*zip(*columns.values(), strict=True), (None,) * len(columns)]
    for number, row in enumerate(rows, 1):
        cursor.execute("INSERT INTO kept VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", row)
        assert cursor.lastrowid == number
    cursor.execute("SELECT * FROM kept ORDER BY rowid")
    found = cursor.fetchall()
    assert [tuple(row) for row in found] == rows
    assert [[type(value) for value in row] for row in found] == [
        [type(value) for value in row] for row in rows
    ]
    assert [column[0] for column in cursor.description] == [name.split()[0] for name in columns]


def test_pyrqlite_gives_values_of_expressions(cursor: Any) -> None:
    cursor.execute("SELECT 1 + 1, 1.5, 'a' || 'b', NULL, count(*) FROM sqlite_master")
    assert [tuple(row) for row in cursor.fetchall()] == [(2, 1.5, "ab", None, 0)]
    cursor.execute("SELECT 1 AS one WHERE 0")
    assert (cursor.fetchall(), cursor.description[0][0]) == ([], "one")


def test_pyrqlite_gives_bytes_without_a_declared_type_as_text(cursor: Any) -> None:
    cursor.execute("SELECT x'616263'")
    assert tuple(cursor.fetchone()) == ("abc",)
    cursor.execute("CREATE TABLE kept (x)")
    cursor.execute("INSERT INTO kept VALUES (x'616263')")
    cursor.execute("SELECT x FROM kept")
    assert tuple(cursor.fetchone()) == ("abc",)


def test_pyrqlite_counts_what_was_changed(cursor: Any) -> None:
    cursor.execute("CREATE TABLE kept (x)")
    cursor.executemany("INSERT INTO kept VALUES (?)", [(n,) for n in range(500)])
    assert cursor.rowcount == 500
    cursor.execute("UPDATE kept SET x = -x WHERE x >= :least", {"least": 400})
    assert cursor.rowcount == 100
    cursor.execute("DELETE FROM kept WHERE x < 0")
    assert cursor.rowcount == 100
    cursor.execute("INSERT INTO kept VALUES (7), (8) RETURNING x, x + 1 AS next")
    assert [dict(row.items()) for row in cursor.fetchall()] == [
        {"x": 7, "next": 8},
        {"x": 8, "next": 9},
    ]
    cursor.execute("SELECT count(*), sum(x) FROM kept")
    assert tuple(cursor.fetchone()) == (402, sum(range(400)) + 15)


def test_pyrqlite_runs_all_of_executemany_or_nothing(cursor: Any) -> None:
    cursor.execute("CREATE TABLE kept (x UNIQUE)")
    cursor.executemany("INSERT INTO kept VALUES (?)", [(1,), (2,), (1,), (3,)])
    cursor.execute("SELECT x FROM kept")
    assert cursor.fetchall() == []


def test_pyrqlite_tells_the_errors_of_sqlite(cursor: Any) -> None:
    cursor.execute("CREATE TABLE kept (x UNIQUE NOT NULL)")
    cursor.execute("INSERT INTO kept VALUES (1)")
    for statement, words in {
        "INSERT INTO kept VALUES (1)": "UNIQUE constraint failed: kept.x",
        "INSERT INTO kept VALUES (NULL)": "NOT NULL constraint failed: kept.x",
        "INSERT INTO nope VALUES (1)": "no such table: nope",
        "SELECT nope FROM kept": "no such column: nope",
        "SELECT 1 +": "incomplete input",
        "SELEKT 1": 'near "SELEKT": syntax error',
    }.items():
        with pytest.raises(pyrqlite.Error) as told:
            cursor.execute(statement)
        assert json.loads(str(told.value)) == {"error": words}
    cursor.execute("SELECT x FROM kept")
    assert tuple(cursor.fetchone()) == (1,)


def test_pyrqlite_waits_for_queued_writes(cursor: Any) -> None:
    cursor.execute("CREATE TABLE kept (x)")
    cursor.execute("INSERT INTO kept VALUES (1)", queue=True, wait=True)
    cursor.execute("SELECT x FROM kept")
    assert tuple(cursor.fetchone()) == (1,)
    cursor.execute("INSERT INTO kept VALUES (2)", queue=True)

    async def is_there() -> bool:
        cursor.execute("SELECT count(*) FROM kept")
        return bool(cursor.fetchone()[0] == 2)

    asyncio.run(nodes.until("the queued row is there", is_there))


def test_pyrqlite_reads_at_every_node_what_was_written_at_any(addresses: list[str]) -> None:
    cursors = [connect(address).cursor() for address in addresses]
    cursors[0].execute("CREATE TABLE kept (x)")
    count = 0
    for writer in cursors:
        for reader in cursors:
            for level in LEADERS:
                writer.execute("INSERT INTO kept VALUES (1)")
                count += 1
                reader.execute("SELECT count(*) FROM kept", consistency=level)
                assert reader.fetchone()[0] == count, level

    async def all_have_it() -> bool:
        for reader in cursors:
            reader.execute("SELECT count(*) FROM kept", consistency="none")
        return all(reader.fetchone()[0] == count for reader in cursors)

    asyncio.run(nodes.until("every node has all rows", all_have_it))


@pytest.fixture
def hosts(addresses: list[str]) -> Connection:
    """A connection of rqdb, which asks the nodes in a random order."""
    return Connection(addresses, log=False)


def test_rqdb_gives_values_as_json_has_them(hosts: Connection) -> None:
    cursor = hosts.cursor()
    cursor.execute("CREATE TABLE kept (n INTEGER, r REAL, s TEXT, b BLOB, yes BOOLEAN, at DATE)")
    rows: list[list[Any]] = [
        [2**63 - 1, 0.1, "it's ünïcödé 🎉 <&>", [0, 1, 255], True, "2026-01-02"],
        [-(2**63), 2.0, "", "X'00ff'", False, 1_767_323_045],
        [None] * 6,
    ]
    for number, row in enumerate(rows, 1):
        result = cursor.execute("INSERT INTO kept VALUES (?, ?, ?, ?, ?, ?)", row)
        assert (result.last_insert_id, result.rows_affected) == (number, 1)
    cursor.execute("SELECT * FROM kept ORDER BY rowid")
    assert cursor.fetchall() == [
        [2**63 - 1, 0.1, "it's ünïcödé 🎉 <&>", "AAH/", True, "2026-01-02T00:00:00Z"],
        [-(2**63), 2, "", "AP8=", False, "2026-01-02T03:04:05Z"],
        [None] * 6,
    ]


def test_rqdb_keeps_transactions_whole(hosts: Connection) -> None:
    cursor = hosts.cursor()
    cursor.execute("CREATE TABLE kept (x UNIQUE)")
    statement = "INSERT INTO kept VALUES (?)"
    one_is_there_already = [(statement, (n,)) for n in [1, 2, 1, 3]]
    answer = cursor.executemany3(one_is_there_already, raise_on_error=False)
    assert [result.error for result in answer] == [None, None, "UNIQUE constraint failed: kept.x"]
    assert cursor.execute("SELECT x FROM kept").results is None
    answer = cursor.executemany3(one_is_there_already, transaction=False, raise_on_error=False)
    assert [result.rows_affected for result in answer] == [1, 1, None, 1]
    answer = cursor.executeunified2(
        ["DELETE FROM kept WHERE x < ?", "SELECT x FROM kept WHERE x > ?", "DELETE FROM kept"],
        [(2,), (1,), ()],
    )
    assert [result.rows_affected for result in answer] == [1, None, 2]
    assert answer[1].results == [[2], [3]]


def test_rqdb_tells_which_error_it_is(hosts: Connection) -> None:
    cursor = hosts.cursor()
    cursor.execute("CREATE TABLE kept (x UNIQUE)")
    cursor.execute("INSERT INTO kept VALUES (1)")
    with pytest.raises(DBError) as told:
        cursor.execute("INSERT INTO kept VALUES (1)")
    assert told.value.is_unique
    with pytest.raises(DBError) as told:
        cursor.execute("SELECT FROM kept")
    assert told.value.is_syntax
    with pytest.raises(DBError) as told:
        cursor.execute("SELECT ?, ?", (1,))
    assert told.value.raw_message == "not enough args to execute query: want 2 got 1"
    # A read cannot write, not even behind a word that lets the client take it for a read.
    with pytest.raises(DBError):
        cursor.execute("EXPLAIN SELECT 1; DELETE FROM kept")
    assert cursor.execute("SELECT x FROM kept").results == [[1]]


def test_rqdb_finds_the_leader_from_every_node(addresses: list[str]) -> None:
    host, port = leader(addresses).split(":")
    found = [Connection([address], log=False).discover_leader() for address in addresses]
    assert found == [(host, int(port))] * len(addresses)


def test_rqdb_hears_how_long_statements_took(hosts: Connection) -> None:
    cursor = hosts.cursor()
    read = cursor.execute("SELECT 1")
    written = cursor.execute("CREATE TABLE kept (x)")
    assert cursor.time is not None
    assert read.time is not None
    assert written.time is not None
    assert 0 < written.time <= cursor.time


def test_rqdb_reads_at_every_level(addresses: list[str], hosts: Connection) -> None:
    cursor = hosts.cursor()
    cursor.execute("CREATE TABLE kept (x)")
    for count, level in enumerate(LEADERS * len(addresses), 1):
        cursor.execute("INSERT INTO kept VALUES (1)")
        found = cursor.execute("SELECT count(*) FROM kept", read_consistency=level)
        assert found.results == [[count]], level
    # Where a node has heard of its leader longer ago, the client asks the leader instead.
    for freshness in ["1ns", "1h"]:
        found = cursor.execute("SELECT 1", read_consistency="none", freshness=freshness)
        assert found.results == [[1]]


def test_rqdb_shows_the_plan_of_a_query(hosts: Connection) -> None:
    hosts.cursor().execute("CREATE TABLE kept (id INTEGER PRIMARY KEY)")
    plan = hosts.cursor().explain("SELECT * FROM kept WHERE id = ?", (1,), out="plan")
    details = [node.detail for node in plan.roots]
    assert details == ["SEARCH kept USING INTEGER PRIMARY KEY (rowid=?)"]


@pytest.mark.parametrize("is_text", [False, True], ids=["file", "text"])
def test_rqdb_takes_backups(hosts: Connection, tmp_path: Path, is_text: bool) -> None:
    cursor = hosts.cursor()
    cursor.execute("CREATE TABLE kept (x, y)")
    cursor.execute("INSERT INTO kept VALUES (?, ?)", ("it's", [0, 255]))
    path = tmp_path / "backup"
    with path.open("wb") as file:
        hosts.backup(file, raw=is_text)
    with contextlib.closing(sqlite3.connect(":memory:" if is_text else path)) as database:
        if is_text:
            database.executescript(path.read_text())
        assert database.execute("SELECT * FROM kept").fetchall() == [("it's", b"\0\xff")]


@pytest.mark.asyncio
async def test_rqdb_works_without_blocking(addresses: list[str]) -> None:
    async with AsyncConnection(addresses, log=False) as connection:
        cursor = connection.cursor()
        await cursor.execute("CREATE TABLE kept (x)")
        inserts = [
            connection.cursor().execute("INSERT INTO kept VALUES (?)", (n,)) for n in range(50)
        ]
        assert [result.rows_affected for result in await asyncio.gather(*inserts)] == [1] * 50
        found = await cursor.execute("SELECT count(*), sum(x) FROM kept")
        assert found.results == [[50, sum(range(50))]]


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "author"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(String(100), unique=True)
    active: Mapped[bool] = mapped_column(default=True)
    joined: Mapped[dt.datetime | None]
    seen: Mapped[dt.datetime | None] = mapped_column(TIMESTAMP)
    born: Mapped[dt.date | None]
    balance: Mapped[Decimal | None] = mapped_column(Numeric(10, 2))
    score: Mapped[float | None]
    photo: Mapped[bytes | None]
    books: Mapped[list[Book]] = relationship(back_populates="author", cascade="all")


class Book(Base):
    __tablename__ = "book"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]
    author_id: Mapped[int] = mapped_column(ForeignKey("author.id"), index=True)
    author: Mapped[Author] = relationship(back_populates="books")


def open_engine(address: str) -> Engine:
    # The client gives dates as such, and SQLAlchemy has to know it.
    engine = create_engine(f"rqlite+pyrqlite://{address}/", native_datetime=True)
    with engine.connect():
        # SQLAlchemy has to know SQLite's version to read columns, and the client does not tell.
        engine.dialect.server_version_info = sqlite3.sqlite_version_info
    return engine


@pytest.fixture
def engine(address: str) -> Iterator[Engine]:
    engine = open_engine(address)
    Base.metadata.create_all(engine)
    Base.metadata.create_all(engine)  # the second time it finds the tables
    yield engine
    engine.dispose()


def test_sqlalchemy_finds_what_it_has_stored(engine: Engine) -> None:
    full: dict[str, Any] = {
        "name": "änn",
        "active": False,
        "joined": dt.datetime(2026, 12, 21, 3, 4, 5, 678901),
        "seen": dt.datetime(2026, 12, 21, 3, 4, 5),
        "born": dt.date(1999, 12, 31),
        "balance": Decimal("1234.56"),
        "score": 0.1 + 0.2,
        "photo": bytes(range(256)) * 10,
    }
    with Session(engine) as session, session.begin():
        session.add(Author(**full, books=[Book(title="one"), Book(title="two")]))
        session.add(Author(name="bob"))
    with Session(engine) as session:
        query = select(Author).options(joinedload(Author.books)).order_by(Author.id)
        first, second = session.scalars(query).unique()
        assert {name: getattr(first, name) for name in full} == full
        assert sorted(book.title for book in first.books) == ["one", "two"]
        assert (second.active, second.books) == (True, [])
        assert [getattr(second, name) for name in list(full)[2:]] == [None] * 6
    with Session(engine) as session, session.begin():
        author = session.scalars(select(Author).where(Author.name == "änn")).one()
        author.score = 7
        session.delete(author.books[0])
    with Session(engine) as session:
        assert session.scalar(select(Author.score).where(Author.name == "änn")) == 7
        assert session.scalars(select(Book.title)).all() == ["two"]


def test_sqlalchemy_counts_rows_and_tells_errors(engine: Engine) -> None:
    with engine.begin() as connection:
        rows = [{"name": f"m{n}", "active": n % 2 == 0} for n in range(200)]
        assert connection.execute(insert(Author), rows).rowcount == 200
        change = update(Author).where(Author.active).values(score=1)
        assert connection.execute(change).rowcount == 100
        returning = insert(Author).values(name="new").returning(Author.id, Author.active)
        assert tuple(connection.execute(returning).one()) == (201, True)
        assert connection.execute(delete(Author).where(Author.score == 1)).rowcount == 100
    words = re.escape("UNIQUE constraint failed: author.name")
    with pytest.raises(DBAPIError, match=words), Session(engine) as session:
        session.add(Author(name="new"))
        session.commit()
    with Session(engine) as session:
        assert session.scalar(select(func.count()).select_from(Author)) == 101


def test_sqlalchemy_reads_the_schema_back(engine: Engine) -> None:
    found = inspect(engine)
    assert set(found.get_table_names()) == {"author", "book"}
    assert found.get_pk_constraint("author")["constrained_columns"] == ["id"]
    assert found.get_foreign_keys("book")[0]["referred_table"] == "author"
    assert found.get_indexes("book")[0]["name"] == "ix_book_author_id"
    assert found.get_unique_constraints("author")[0]["column_names"] == ["name"]
    reflected = MetaData()
    reflected.reflect(engine)
    for table in Base.metadata.sorted_tables:
        columns = reflected.tables[table.name].columns
        assert {column.name: (str(column.type), column.nullable) for column in columns} == {
            column.name: (column.type.compile(engine.dialect), column.nullable)
            for column in table.columns
        }
    Base.metadata.drop_all(engine)
    assert inspect(engine).get_table_names() == []


WRITERS = 8

type Write = Callable[[int], Any]
"""Writes one row, or raises an error."""


def write_with_pyrqlite(survivors: list[str], _: str) -> Write:
    cursor = connect(survivors[0]).cursor()
    return lambda n: cursor.execute("INSERT INTO kept VALUES (?)", (n,))


def write_with_sqlalchemy(survivors: list[str], _: str) -> Write:
    engine = open_engine(survivors[0])

    def write(n: int) -> None:
        with engine.begin() as connection:
            connection.execute(text("INSERT INTO kept VALUES (:n)"), {"n": n})

    return write


def write_with_rqdb(survivors: list[str], victim: str) -> Write:
    cursor = Connection([victim, *survivors], log=False).cursor()
    return lambda n: cursor.execute("INSERT INTO kept VALUES (?)", (n,))


@pytest.mark.parametrize("client", [write_with_pyrqlite, write_with_sqlalchemy, write_with_rqdb])
def test_what_a_program_was_not_told_to_have_failed_survives_the_leader(
    client: Callable[[list[str], str], Write],
) -> None:
    acknowledged: list[int] = []
    stop = threading.Event()

    def go_on(write: Write, first: int) -> None:
        for n in itertools.count(first, WRITERS):
            if stop.is_set():
                return
            with contextlib.suppress(Exception):  # then it may be there or not
                write(n)
                acknowledged.append(n)

    def await_more() -> None:
        before = len(acknowledged)

        async def are_there() -> bool:
            return len(acknowledged) > before + 50

        asyncio.run(nodes.until("more writes are acknowledged", are_there))

    with nodes.cluster(3) as processes:
        victim = leader(list(processes))
        survivors = [address for address in processes if address != victim]
        connect(victim).cursor().execute("CREATE TABLE kept (x INTEGER)")
        writers = [
            threading.Thread(target=go_on, args=[client(survivors, victim), first])
            for first in range(WRITERS)
        ]
        for writer in writers:
            writer.start()
        try:
            await_more()
            processes[victim].kill()
            await_more()
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        for survivor in survivors:
            cursor = connect(survivor).cursor()
            cursor.execute("SELECT x FROM kept")
            assert set(acknowledged) - {x for (x,) in cursor.fetchall()} == set()
