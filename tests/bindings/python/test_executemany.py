"""executemany borrows the connection or shares round trips, which must not be noticeable."""

import os
import signal
import threading
from collections.abc import Iterator

import pytest
import ringlite
from conftest import ENDLESS, Connect, ids

INSERT = "INSERT INTO t (id) VALUES (?)"


def test_rows_before_a_failure_stay_in_the_transaction(db: ringlite.Connection) -> None:
    with pytest.raises(ringlite.IntegrityError):
        db.executemany(INSERT, [(n,) for n in [1, 2, 3, 4, 2, 5]])
    assert db.in_transaction
    assert db.executemany(INSERT, [(n,) for n in range(6, 10)]).rowcount == 4
    db.commit()
    assert ids(db) == [1, 2, 3, 4, 6, 7, 8, 9]


def test_a_failure_that_rolls_back_commits_nothing(db: ringlite.Connection) -> None:
    with pytest.raises(ringlite.IntegrityError):
        db.executemany("INSERT OR ROLLBACK INTO t (id) VALUES (?)", [(1,), (2,), (3,), (4,), (1,)])
    db.rollback()
    assert ids(db) == []


def test_its_own_cursor_is_refused_as_the_source_of_rows(db: ringlite.Connection) -> None:
    cursor = db.cursor()
    for rows in [cursor, (row for row in cursor)]:
        cursor.execute("VALUES (1), (2)")
        with pytest.raises(ringlite.ProgrammingError, match="own cursor"):
            cursor.executemany(INSERT, rows)
        assert cursor.fetchall() == []
    cursor.executemany(INSERT, cursor.execute("VALUES (1), (2)").fetchall())
    assert ids(db) == [1, 2]


def test_the_iterator_may_use_the_connection_and_raise(db: ringlite.Connection) -> None:
    def rows() -> Iterator[tuple[int]]:
        for number in range(1, 13):
            if number % 5 == 0:
                assert ids(db) == list(range(1, number))
            if number == 9:
                db.commit()
            yield (number,)
        raise KeyError

    with pytest.raises(KeyError):
        db.executemany(INSERT, rows())
    assert ids(db) == list(range(1, 13))
    db.rollback()
    assert ids(db) == list(range(1, 9))


def test_ctrl_c_stops_a_row_that_never_ends(db: ringlite.Connection) -> None:
    def rows() -> Iterator[tuple[int]]:
        yield from [(1,), (2,), (3,)]
        threading.Timer(0.2, os.kill, [os.getpid(), signal.SIGINT]).start()
        yield (4,)

    with pytest.raises(KeyboardInterrupt):
        db.executemany(f"INSERT INTO t (id) VALUES (iif(?1 < 4, ?1, ({ENDLESS})))", rows())
    db.rollback()
    assert ids(db) == []


def test_rows_that_share_a_round_trip_stop_at_the_first_failure(connect: Connect) -> None:
    db = connect()
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, previous)")
    insert = "INSERT INTO t VALUES (?, last_insert_rowid())"
    assert db.executemany(insert, [(n,) for n in range(1, 601)]).rowcount == 600
    with pytest.raises(ringlite.IntegrityError):
        db.executemany(insert, [(n,) for n in [*range(601, 901), 1, 901]])
    with pytest.raises(ringlite.ProgrammingError):
        db.executemany(insert, [*((n,) for n in range(901, 911)), (1, 2), (911,)])
    db.commit()
    found = db.execute("SELECT count(*), max(id) FROM t WHERE previous = id - 1")
    assert found.fetchall() == [(910, 910)]
