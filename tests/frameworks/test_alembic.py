"""The example in docs/examples/sqlalchemy, and migrations that fail."""

import runpy
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import bank
import pytest
import sqlalchemy as sa
from alembic import command
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.operations import Operations
from harness import EXAMPLES, Cluster, until

EXAMPLE = EXAMPLES / "sqlalchemy"
CONFIG = EXAMPLE / "alembic.ini"


@pytest.fixture
def engine(cluster: Cluster, database: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[sa.Engine]:
    monkeypatch.setenv("DATABASE_URL", cluster.url(database))
    engine = sa.create_engine(cluster.url(database))
    yield engine
    engine.dispose()


@pytest.fixture(params=["example", "default"])
def config(request: pytest.FixtureRequest, tmp_path: Path) -> Config:
    """A copy of the example, and one without its options for the write lock and for DDL."""
    shutil.copytree(EXAMPLE, tmp_path / "example")
    if request.param == "default":
        script = tmp_path / "example/migrations/env.py"
        text = script.read_text().replace(", transactional_ddl=True", "")
        script.write_text(text.replace('"ringlite_write_lock": True', ""))
    return Config(tmp_path / "example/alembic.ini")


def scalar(engine: sa.Engine, sql: str) -> int:
    with engine.connect() as connection:
        return int(connection.exec_driver_sql(sql).scalar_one())


def test_a_rebuild_keeps_child_rows(
    engine: sa.Engine, config: Config, capsys: pytest.CaptureFixture[str]
) -> None:
    command.upgrade(config, "1")
    runpy.run_path(str(EXAMPLE / "bank.py"), run_name="__main__")
    assert capsys.readouterr().out == "alice 990\nbob 1010\n"
    command.upgrade(config, "head")
    command.check(config)
    with pytest.raises(sa.exc.IntegrityError, match="no_overdraft"):
        bank.transfer(engine, "alice", "bob", 5000)
    command.downgrade(config, "1")
    assert scalar(engine, "SELECT count(*) FROM transfers") == 1
    with engine.begin() as connection:
        connection.execute(sa.delete(bank.Account))
    assert scalar(engine, "SELECT count(*) FROM transfers") == 0
    command.downgrade(config, "base")


def test_two_rebuilds_in_one_migration_keep_child_rows(engine: sa.Engine) -> None:
    with engine.begin() as connection:
        for sql in (
            "CREATE TABLE a (id INTEGER PRIMARY KEY)",
            "CREATE TABLE b (id INTEGER PRIMARY KEY REFERENCES a (id) ON DELETE CASCADE)",
            "CREATE TABLE c (id INTEGER PRIMARY KEY REFERENCES b (id) ON DELETE CASCADE)",
            *(f"INSERT INTO {table} VALUES (1)" for table in "abc"),
        ):
            connection.exec_driver_sql(sql)
    with engine.begin() as connection:
        operations = Operations(MigrationContext.configure(connection))
        for table in "ab":
            with operations.batch_alter_table(table, recreate="always") as batch:
                batch.add_column(sa.Column("added", sa.Integer))
    assert scalar(engine, "SELECT count(*) FROM a JOIN b USING (id) JOIN c USING (id)") == 1


def test_a_failed_migration_leaves_nothing(engine: sa.Engine, config: Config) -> None:
    command.upgrade(config, "1")
    bank.transfer(engine, "alice", "bob", 5000)
    with pytest.raises(sa.exc.IntegrityError, match="no_overdraft"):
        command.upgrade(config, "head")
    assert sa.inspect(engine).get_table_names() == ["accounts", "alembic_version", "transfers"]
    assert scalar(engine, "SELECT version_num FROM alembic_version") == 1


def test_migrations_under_concurrent_writes(engine: sa.Engine) -> None:
    config = Config(CONFIG)
    command.upgrade(config, "1")
    done = threading.Event()

    def write() -> None:
        while not done.is_set():
            bank.transfer(engine, "alice", "bob", 0)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            until("a transfer is made", lambda: scalar(engine, "SELECT count(*) FROM transfers"))
            command.upgrade(config, "head")
        finally:
            done.set()
        writer.result()


def test_concurrent_upgrades(engine: sa.Engine) -> None:
    upgrade = [sys.executable, "-m", "alembic", f"--config={CONFIG}", "upgrade", "head"]
    processes = [subprocess.Popen(upgrade) for _ in range(3)]
    assert [process.wait() for process in processes] == [0, 0, 0]
    assert scalar(engine, "SELECT count(*) FROM accounts") == 2


def test_transfers_with_the_leader_killed(cluster: Cluster, engine: sa.Engine) -> None:
    command.upgrade(Config(CONFIG), "head")
    done = threading.Event()

    def pay(payer: str, payee: str) -> int:
        count = 0
        while not done.is_set():
            bank.transfer(engine, payer, payee, 1)
            count += 1
        return count

    def wait_for_transfers() -> None:
        with sa.create_engine(engine.url, isolation_level="AUTOCOMMIT").connect() as connection:
            count = sa.select(sa.func.count(bank.Transfer.key))
            goal = connection.execute(count).scalar_one() + 20
            until("transfers are made", lambda: connection.execute(count).scalar_one() >= goal)

    with ThreadPoolExecutor() as pool:
        payers = [pool.submit(pay, *pair) for pair in [("alice", "bob"), ("bob", "alice")] * 2]
        try:
            wait_for_transfers()
            with cluster.leader_killed():
                wait_for_transfers()
        finally:
            done.set()
        counts = [payer.result() for payer in payers]
    assert scalar(engine, "SELECT count(*) FROM transfers") == sum(counts)
    assert scalar(engine, "SELECT sum(balance) FROM accounts") == 2000
    paid = sum(counts[::2]) - sum(counts[1::2])
    assert scalar(engine, "SELECT balance FROM accounts WHERE name = 'bob'") == 1000 + paid
