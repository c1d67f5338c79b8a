"""The dialect's URLs, transactions and pools. compliance/ covers its SQL and types."""

import multiprocessing
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import ringlite
import sqlalchemy as sa
from harness import Cluster
from sqlalchemy import exc, orm

metadata = sa.MetaData()
items = sa.Table(
    "items",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("n", sa.Integer, default=0),
    sa.Column("parent", sa.ForeignKey("items.id", deferrable=True, initially="DEFERRED")),
)


class Item:
    n: int


orm.registry().map_imperatively(Item, items)


@pytest.fixture
def engine(cluster: Cluster, database: str) -> Iterator[sa.Engine]:
    engine = sa.create_engine(cluster.url(database))
    metadata.create_all(engine)
    yield engine
    engine.dispose()


def ids(engine: sa.Engine) -> list[int]:
    with engine.connect() as connection:
        return list(connection.scalars(sa.select(items.c.id)))


def insert(engine: sa.Engine, key: int) -> None:
    with engine.begin() as connection:
        connection.execute(items.insert().values(id=key))


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("a,b:7/db", "a:7,b:7/db"),
        ("[::1]:7", "[::1]:7/"),
        ("u:p%40@/db?host=a:7&host=b:8&tls_ca=/c+d", "u:p%40@a:7,b:8/db?tls_ca=%2Fc%20d"),
        (":secret@a:7/db", ":secret@a:7/db"),
        ("a:7/db?host=b:8,c:9&timeout=2", "a:7,b:8,c:9/db"),
    ],
)
def test_urls(url: str, expected: str) -> None:
    engine = sa.create_engine(f"ringlite://{url}")
    assert engine.dialect.create_connect_args(engine.url)[0] == [f"ringlite://{expected}"]


@pytest.mark.parametrize("url", ["ringlite:///db", "ringlite://a:7/db?directory=data"])
def test_a_url_needs_hosts_or_a_directory(url: str) -> None:
    with pytest.raises(exc.ArgumentError, match="either hosts or a data directory"):
        sa.create_engine(url)


@pytest.mark.parametrize("start", ["ringlite:///db?directory=d", "ringlite:///db?host=a:7"])
def test_connection_options_in_a_url_are_typed(start: str) -> None:
    engine = sa.create_engine(f"{start}&autocommit=false&check_same_thread=false&detect_types=1")
    assert engine.dialect.create_connect_args(engine.url)[1] == {
        "isolation_level": "DEFERRED",
        "check_same_thread": False,
        "detect_types": 1,
    }
    with pytest.raises(exc.ArgumentError, match="isolation_level=AUTOCOMMIT"):
        sa.create_engine(f"{start}&autocommit=true")
    with pytest.raises(exc.ArgumentError, match="invalid value for timeout"):
        sa.create_engine(f"{start}&timeout=soon")


@pytest.mark.parametrize("level", ["READ+COMMITTED", "read_committed", "Read%20Committed"])
def test_a_long_session_with_read_committed_in_the_url(
    cluster: Cluster, database: str, engine: sa.Engine, level: str
) -> None:
    own = sa.create_engine(f"{cluster.url(database)}&isolation_level={level}", pool_size=1)
    # The pool restores the URL's level.
    own.connect().execution_options(isolation_level="SERIALIZABLE").close()
    with orm.Session(own) as session:
        assert not session.execute(items.select()).all()
        insert(engine, 1)
        session.get_one(Item, 1).n += 1
        session.commit()
    own.dispose()


def test_other_isolation_levels_in_the_url(
    cluster: Cluster, database: str, engine: sa.Engine
) -> None:
    url = f"{cluster.url(database)}&isolation_level="
    own = sa.create_engine(url + "autocommit", isolation_level="AUTOCOMMIT")
    with own.connect() as connection:
        connection.execute(items.insert().values(id=1))
    own.dispose()
    assert ids(engine) == [1]
    with pytest.raises(exc.ArgumentError, match=r"write SERIALIZABLE, READ\+COMMITTED"):
        sa.create_engine(url + "REPEATABLE+READ")
    with pytest.raises(exc.ArgumentError, match="different values"):
        sa.create_engine(url + "AUTOCOMMIT", isolation_level="SERIALIZABLE")


def test_an_application_that_expects_sqlite(cluster: Cluster, database: str) -> None:
    engine = sa.create_engine(f"sqlite+{cluster.url(database)}")

    @sa.event.listens_for(engine, "connect")
    def add_functions(connection: Any, _: object) -> None:
        connection.create_function("regexp", 2, max)
        connection.create_aggregate("percentile", 2, list)

    query = "SELECT percentile(value, 50) FROM json_each('[1, 2, 30]') WHERE value REGEXP '^.$'"
    with engine.connect() as connection:
        assert connection.exec_driver_sql(query).scalar() == 1.5
    engine.dispose()


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_a_pragma_that_writes_is_rolled_back(engine: sa.Engine, level: str) -> None:
    with engine.connect().execution_options(isolation_level=level) as connection:
        connection.exec_driver_sql("PRAGMA user_version = 4")
        connection.rollback()
        assert connection.exec_driver_sql("PRAGMA user_version").scalar() == 0


@pytest.mark.parametrize("statement", ["VACUUM", "BEGIN IMMEDIATE"])
def test_reads_do_not_prevent_statements_that_need_no_transaction(
    engine: sa.Engine, statement: str
) -> None:
    with engine.connect() as connection:
        for read in "PRAGMA foreign_keys = ON", "PRAGMA freelist_count", "SELECT * FROM items":
            connection.exec_driver_sql(read)
        connection.exec_driver_sql(statement)
    for write in "INSERT INTO items (id) VALUES (1)", "DROP TABLE items", "raw":
        with engine.connect() as connection:
            connection.execute(items.select())
            if write == "raw":
                connection.connection.cursor().execute("INSERT INTO items (id) VALUES (1)")
            else:
                connection.exec_driver_sql(write)
            connection.execute(sa.select(1))
            with pytest.raises(exc.DBAPIError, match="within a transaction"):
                connection.exec_driver_sql(statement)
        assert ids(engine) == []


def test_an_embedded_node(tmp_path: Path) -> None:
    engine = sa.create_engine(f"ringlite:///shop?directory={tmp_path}&busy_timeout=30s")
    metadata.create_all(engine)
    test_only_a_changed_read_is_a_conflict(engine)
    engine.dispose()
    assert ids(engine) == [1, 2]
    engine.dispose()


def test_tls_and_passwords(secured: dict[str, str]) -> None:
    query = {"host": secured["address"], "tls_ca": secured["ca"]}
    url = sa.URL.create("ringlite", secured["user"], secured["password"], query=query)
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
        assert connection.scalar(sa.select(1)) == 1
    with pytest.raises(exc.DBAPIError):
        sa.inspect(sa.create_engine(url.set(password="wrong"))).get_table_names()


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_ddl_and_savepoints_roll_back(engine: sa.Engine, level: str) -> None:
    with engine.connect().execution_options(isolation_level=level) as connection:
        items.drop(connection)
        connection.rollback()
        with connection.begin_nested():
            connection.execute(items.insert().values(id=1))
        connection.rollback()
        connection.execute(items.insert(), [{"id": 2}, {"id": 3}])
        with pytest.raises(exc.IntegrityError), connection.begin_nested():
            connection.execute(items.insert(), [{"id": 4}, {"id": 2}])
        connection.commit()
        connection.exec_driver_sql("/* a */ -- b\nWITH one AS (SELECT 1) DELETE FROM items")
    assert ids(engine) == [2, 3]


def test_a_savepoint_does_not_hide_why_its_transaction_was_lost(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        connection.execute(items.insert().values(id=1))
        with pytest.raises(exc.IntegrityError), connection.begin_nested():
            connection.execute(items.insert().prefix_with("OR ROLLBACK").values(id=1))
        with pytest.raises(exc.OperationalError, match="earlier error"):
            connection.commit()
    assert ids(engine) == []


def test_autocommit_ends_with_the_checkout(engine: sa.Engine) -> None:
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.execute(items.insert().values(id=1))
    with engine.connect() as connection:
        connection.exec_driver_sql("VACUUM")
        connection.execute(items.insert().values(id=2))
    assert ids(engine) == [1]


@pytest.mark.parametrize(("level", "seen"), [("SERIALIZABLE", []), ("READ COMMITTED", [1])])
def test_readers_do_not_block_writers(engine: sa.Engine, level: str, seen: list[int]) -> None:
    with engine.connect().execution_options(isolation_level=level) as reader:
        assert not reader.execute(items.select()).all()
        insert(engine, 1)
        assert list(reader.scalars(sa.select(items.c.id))) == seen


def test_only_a_changed_read_is_a_conflict(engine: sa.Engine) -> None:
    insert(engine, 1)
    with orm.Session(engine) as session:
        item = session.get_one(Item, 1)
        insert(engine, 2)
        item.n += 1
        session.commit()
        item.n += 1
        with engine.begin() as other:
            other.execute(items.update().values(n=7))
        with pytest.raises(exc.OperationalError) as raised:
            session.commit()
        assert isinstance(raised.value.orig, ringlite.RetryableError)


@pytest.mark.parametrize("way", ["get", "select", "option"])
def test_transactions_with_the_write_lock_do_not_conflict(engine: sa.Engine, way: str) -> None:
    def increment(_: int) -> None:
        bind = engine.execution_options(ringlite_write_lock=way == "option")
        with orm.Session(bind) as session, session.begin():
            if way == "select":
                session.execute(items.select().with_for_update())
            session.get_one(Item, 1, with_for_update=way == "get" or None).n += 1

    insert(engine, 1)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(20)))
    with engine.connect() as connection:
        assert connection.scalar(sa.select(items.c.n)) == 20


def test_a_failed_commit_releases_the_write_lock(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        connection.execute(items.insert().values(id=1, parent=9))
        with pytest.raises(exc.IntegrityError):
            connection.commit()
        insert(engine, 2)
    assert ids(engine) == [2]


def test_results_beyond_the_buffer_limit_stream(engine: sa.Engine) -> None:
    numbers = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 700)"
    query = sa.text(f"{numbers} SELECT zeroblob(100000) FROM n")
    with engine.connect().execution_options(stream_results=True, max_row_buffer=50) as connection:
        assert sum(map(len, connection.scalars(query))) == 70_000_000


def test_writes_while_streaming(engine: sa.Engine) -> None:
    with orm.Session(engine) as session, session.begin():
        session.execute(items.insert(), [{"id": key} for key in range(300)])
    with orm.Session(engine) as session, session.begin():
        for item in session.scalars(sa.select(Item).execution_options(yield_per=100)):
            item.n += 1
            if item.id % 100 == 0:  # type: ignore[attr-defined]
                session.flush()
    with engine.connect() as connection:
        assert connection.scalar(sa.select(sa.func.sum(items.c.n))) == 300


def test_regexp_and_floor_division(engine: sa.Engine) -> None:
    query = sa.select(sa.literal("Tea").regexp_match(r"(?i)^t\w+$"), sa.literal(7.5) // 2)
    with engine.connect() as connection:
        assert tuple(connection.execute(query).one()) == (True, 3)


def test_a_failover_aborts_the_transaction_but_keeps_the_connection(
    cluster: Cluster, engine: sa.Engine
) -> None:
    with engine.connect() as connection:
        connection.execute(items.insert().values(id=1))
        savepoint = connection.begin_nested()
        with cluster.leader_killed():
            with pytest.raises(exc.OperationalError) as raised:
                connection.execute(items.insert().values(id=2))
            assert isinstance(raised.value.orig, ringlite.RetryableError)
            assert not raised.value.connection_invalidated
            # A caller that ignores the error cannot commit the rest of the transaction.
            savepoint.rollback()
            with pytest.raises(exc.OperationalError):
                connection.execute(items.insert().values(id=3))
            connection.rollback()
            connection.execute(items.insert().values(id=4))
            connection.commit()
    assert ids(engine) == [4]


def test_a_pool_attaches_again_after_a_failover(cluster: Cluster, database: str) -> None:
    other = sa.create_engine(cluster.url(f"{database}.other"), poolclass=sa.NullPool)
    with other.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE elsewhere (a)")
    engine = sa.create_engine(cluster.url(database))
    attach = f"ATTACH '{database}.other' AS other"
    sa.event.listen(engine, "connect", lambda driver, _: driver.execute(attach))
    engine.connect().close()
    with cluster.leader_killed(), engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT * FROM elsewhere").all() == []
    engine.dispose()


def test_a_connection_that_has_lost_a_temporary_table_is_replaced(
    cluster: Cluster, engine: sa.Engine
) -> None:
    with engine.connect() as connection:
        connection.exec_driver_sql("CREATE TEMP TABLE own (a)")
        connection.commit()
        with cluster.leader_killed(), pytest.raises(exc.OperationalError) as raised:
            connection.execute(items.select())
        assert raised.value.connection_invalidated
    assert ids(engine) == []


def test_a_closed_connection_is_replaced(engine: sa.Engine) -> None:
    with engine.connect() as connection:
        with pytest.raises(exc.ProgrammingError) as raised:
            connection.exec_driver_sql("SELECT ?")
        assert not raised.value.connection_invalidated
        driver: Any = connection.connection.dbapi_connection
        driver.close()
        with pytest.raises(exc.ProgrammingError) as raised:
            connection.execute(items.select())
        assert raised.value.connection_invalidated
    assert ids(engine) == []


def test_pre_ping_replaces_the_connections_of_a_dropped_database(engine: sa.Engine) -> None:
    pinging = sa.create_engine(engine.url, pool_pre_ping=True)
    assert sa.inspect(pinging).get_table_names() == ["items"]
    with engine.begin() as connection:
        connection.exec_driver_sql("PRAGMA delete_database", (), {"ringlite_write_lock": True})
    assert sa.inspect(pinging).get_table_names() == []
    pinging.dispose()


def test_the_pool_survives_a_fork(engine: sa.Engine) -> None:
    with engine.connect() as reader:
        assert not reader.execute(items.select()).all()
        insert(engine, 1)
        fork = multiprocessing.get_context("fork")
        children = [fork.Process(target=insert, args=(engine, key)) for key in (2, 3)]
        for child in children:
            child.start()
        for child in children:
            child.join()
            assert child.exitcode == 0
        assert not reader.execute(items.select()).all()
    assert ids(engine) == [1, 2, 3]
