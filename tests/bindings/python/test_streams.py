"""Cursors that fetch their rows in batches."""

import pytest
import ringlite
from conftest import Connect, ids


def numbers(count: int | None, extra: str = "zeroblob(1000)") -> str:
    limit = f"LIMIT {count}" if count else ""
    return f"""WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n {limit})
        SELECT i, {extra} FROM n"""


def test_a_result_may_exceed_64_mib(connect: Connect) -> None:
    cursor = connect().cursor(stream=True).execute(numbers(70, "zeroblob(1 << 20) AS data"))
    assert [column[0] for column in cursor.description or ()] == ["i", "data"]
    assert [(number, len(data)) for number, data in cursor] == [(n + 1, 1 << 20) for n in range(70)]
    assert cursor.fetchone() is None


def test_a_write_during_iteration_does_not_change_the_rows(connect: Connect) -> None:
    db = connect()
    db.executescript(f"CREATE TABLE t (id, data); INSERT INTO t {numbers(5000)}")
    seen = []
    for number, _ in db.cursor(stream=True).execute("SELECT * FROM t"):
        seen.append(number)
        if number == 2:
            with db:
                db.execute("DELETE FROM t WHERE id > 1")
    assert (seen, ids(db)) == (list(range(1, 5001)), [1])


def test_streams_interleave_and_survive_a_commit(connect: Connect) -> None:
    db = connect()
    db.begin()
    first, second = (db.cursor(stream=True).execute(numbers(5000)) for _ in range(2))
    assert (db.in_transaction, first.fetchone()[0], len(second.fetchmany(2))) == (True, 1, 2)
    db.commit()
    assert (len(first.fetchall()), len(second.fetchall())) == (4999, 4998)


def test_an_endless_result_is_discarded_with_its_cursor(connect: Connect) -> None:
    db = connect()
    db.execute("CREATE TABLE t (id)")
    db.execute("INSERT INTO t VALUES (1)")
    with db.cursor(stream=True) as cursor:
        assert cursor.execute(numbers(None)).fetchone()[0] == 1
        assert cursor.execute(numbers(None)).fetchone()[0] == 1
    assert db.cursor(stream=True).execute(numbers(None)).fetchone()[0] == 1
    db.commit()
    assert ids(db) == [1]
    left = db.cursor(stream=True).execute(numbers(None))
    db.close()
    with pytest.raises(ringlite.ProgrammingError, match="closed"):
        left.fetchone()


def test_an_unfetched_returning_takes_effect(connect: Connect) -> None:
    db = connect(autocommit=True)
    db.execute("CREATE TABLE t (id, data)")
    with db.cursor(stream=True) as cursor:
        assert cursor.execute(f"INSERT INTO t {numbers(3000)} RETURNING *").rowcount == 3000
    assert len(ids(connect())) == 3000


def test_a_late_error_reaches_the_cursor_of_the_stream(connect: Connect) -> None:
    db = connect()
    failing = numbers(None, "iif(i < 20000, zeroblob(1000), json('bad' || i))")
    cursor = db.cursor(stream=True).execute(failing)
    assert db.execute("SELECT 1").fetchone() == (1,)
    for _ in range(2):
        with pytest.raises(ringlite.OperationalError, match="malformed JSON"):
            cursor.fetchall()
