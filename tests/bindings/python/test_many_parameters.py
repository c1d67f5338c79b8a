"""Statements with more parameters than SQLite accepts."""

import datetime
import enum
import random

import pytest
import ringlite
from conftest import Connect

LIMIT = 32766
# It uses up the limit, so that each later parameter is inlined if it can be.
FILLER = f"WITH filler AS (SELECT 0 IN ({', '.join('?' * LIMIT)}))"
ZEROS: list[object] = [0] * LIMIT


class Level(enum.IntEnum):
    HIGH = 3


def test_inlined_values_equal_bound_ones(connect: Connect) -> None:
    db, seeded = connect(), random.Random(1)
    values: list[object] = [None, True, -(2**63), 2**63 - 1, 2**53 + 1, 0.1 + 0.2, b"", b"\0'"]
    values += [Level.HIGH, datetime.date(2030, 1, 31), bytearray(b"a")]
    values += ["".join(seeded.choices("'\"?-/*\\\0\né🦀);", k=5)) for _ in range(200)]
    select = "SELECT '?', 1-? /* ? */ AS \"?\"" + ", ?" * len(values) + " -- ?"
    expected = db.execute(select, [-5, *values]).fetchall()
    assert repr(db.execute(FILLER + select, [*ZEROS, -5, *values]).fetchall()) == repr(expected)


def test_an_integer_does_not_become_a_column_number(connect: Connect) -> None:
    select = "SELECT value FROM json_each('[1, 2]') ORDER BY ?, (?), value DESC LIMIT ?"
    assert connect().execute(FILLER + select, [*ZEROS, 1, 1, 1]).fetchall() == [(2,)]


def test_what_cannot_be_inlined_is_rejected(connect: Connect) -> None:
    db = connect()
    with pytest.raises(ringlite.DatabaseError, match="too many SQL variables"):
        db.execute(FILLER + "SELECT ?", [0.5] * (LIMIT + 1))
    with pytest.raises(ringlite.DatabaseError, match="too many SQL variables"):
        db.execute(FILLER + "SELECT ?, ?1", [*ZEROS, 1])
    with pytest.raises(ringlite.ProgrammingError, match="takes 32767 parameters"):
        db.execute(FILLER + "SELECT ?", ZEROS)
    with pytest.raises(OverflowError):
        db.execute(FILLER + "SELECT ?", [*ZEROS, 2**63])
