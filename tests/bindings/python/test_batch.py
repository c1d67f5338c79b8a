"""Batches, on the leader, on a follower and over a URL."""

import datetime
from typing import Any

import pytest
import ringlite
from conftest import Connect, ids

INSERT = "INSERT INTO t (id, name) VALUES (?, ?)"


@pytest.fixture
def db(connect: Connect) -> ringlite.Connection:
    db = connect()
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name DATE)")
    return db


def test_a_generator_is_refused_since_it_may_reuse_its_parameters(db: ringlite.Connection) -> None:
    def statements() -> Any:
        row = [None, ""]
        for row[1] in "abc":
            yield INSERT, row

    for given in [statements(), "SELECT 1"]:
        with pytest.raises(TypeError, match="list of statements"):
            db.batch(given)
    assert ids(db) == []


def test_each_statement_has_a_cursor(db: ringlite.Connection) -> None:
    db.row_factory = ringlite.Row
    inserted, updated, selected = db.batch(
        [
            (INSERT, (7, "tea")),
            ringlite.BatchStatement("UPDATE t SET name = :new RETURNING id", {"new": "rice"}, 1),
            "SELECT name FROM t",
        ]
    )
    assert (inserted.rowcount, inserted.lastrowid, inserted.description) == (1, 7, None)
    assert (updated.rowcount, updated.fetchone()["id"]) == (1, 7)
    assert (selected.rowcount, [row["name"] for row in selected]) == (-1, ["rice"])
    assert not db.in_transaction
    assert db.batch([]) == []


@pytest.mark.parametrize(
    ("statement", "kind"),
    [
        (ringlite.BatchStatement("DELETE FROM t", changes=2), ringlite.IntegrityError),
        ((INSERT, (1, "again")), ringlite.IntegrityError),
        ((INSERT, (2,)), ringlite.ProgrammingError),
        ("SELECT 1; SELECT 2", ringlite.Error),
        ("COMMIT", ringlite.ProgrammingError),
    ],
)
def test_a_failure_names_its_statement_and_commits_nothing(
    db: ringlite.Connection, statement: str, kind: type[ringlite.Error]
) -> None:
    with pytest.raises(kind) as raised:
        db.batch([(INSERT, (1, "tea")), statement, (INSERT, (3, "rice"))])
    assert raised.value.batch_index == 1
    assert ids(db) == []


def test_an_open_transaction_is_left_alone(db: ringlite.Connection) -> None:
    db.execute(INSERT, (1, "tea"))
    with pytest.raises(ringlite.ProgrammingError, match="commit or roll back"):
        db.batch([(INSERT, (2, "rice"))])
    db.commit()
    assert ids(db) == [1]


def test_a_temporary_table_is_not_mistaken_for_a_permanent_one(db: ringlite.Connection) -> None:
    db.execute("CREATE TEMP TABLE t (id, name)")
    with pytest.raises(ringlite.ProgrammingError, match="temporary objects"):
        db.batch([(INSERT, (1, "tea"))])


def test_converters_apply(db: ringlite.Connection, connect: Connect) -> None:
    db.close()
    day = datetime.date(2027, 1, 8)
    converting = connect(detect_types=ringlite.PARSE_DECLTYPES)
    _, selected = converting.batch([(INSERT, (1, day)), "SELECT name FROM t"])
    assert selected.fetchall() == [(day,)]
