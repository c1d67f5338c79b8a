"""libSQL's client for Python, as it is published. All requests go to a follower.

FAILOVERS is the number of leaders to kill.
"""

import collections
import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import harness
import libsql
import pytest
import requests

import nodes
import teller

OPENING_BALANCE = 1_000_000
WORKERS = 4
TRANSFERS_PER_PHASE = 12
"""The number of transfers before and after the failover."""

ROLLED_BACK = ["SQLITE_BUSY", "STREAM_EXPIRED", "NOT_LEADER"]


def leader_and_follower(addresses: list[str]) -> tuple[str, str]:
    known = requests.get(f"http://{addresses[0]}/leader", timeout=harness.TIMEOUT_SECONDS).json()
    leader = known["api_addr"].removeprefix("http://")
    return leader, next(address for address in addresses if address != leader)


@pytest.fixture
def url(addresses: list[str], database: str) -> str:
    return f"http://{leader_and_follower(addresses)[1]}/hrana/{database}/"


@pytest.fixture
def connection(url: str) -> Any:
    opened = libsql.connect(url)
    opened.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, value UNIQUE)")
    return opened


def test_values_survive_a_round_trip(connection: Any) -> None:
    values = [None, -(2**31), 0.1, 3.0, "", 'é "\\\n\0🦀', b"", b"\1", b"\1\2", b"\xff\2\3"]
    cursor = connection.executemany("INSERT INTO t (value) VALUES (?)", [(v,) for v in values])
    assert cursor.rowcount == len(values)
    connection.commit()
    cursor = connection.execute("SELECT value FROM t ORDER BY id")
    assert cursor.description[0][0] == "value"
    assert repr([value for (value,) in cursor.fetchall()]) == repr(values)
    # The client binds integers beyond 32 bits as floats, but reads them exactly.
    assert connection.execute(f"SELECT {2**63 - 1}").fetchall() == [(2**63 - 1,)]


def test_a_write_begins_a_transaction_that_survives_an_error(connection: Any, url: str) -> None:
    other = libsql.connect(url)
    for end, count in [(connection.rollback, 0), (connection.commit, 1)]:
        assert connection.execute("INSERT INTO t VALUES (7, 'a')").lastrowid == 7
        with pytest.raises(ValueError, match="SQLITE_CONSTRAINT"):
            connection.execute("INSERT INTO t VALUES (8, 'a')")
        assert connection.in_transaction
        assert other.execute("SELECT id FROM t").fetchall() == []
        end()
        assert not connection.in_transaction
        assert other.execute("SELECT count(*) FROM t").fetchall() == [(count,)]


def test_a_script_stops_at_its_first_error(connection: Any) -> None:
    script = "INSERT INTO t VALUES (1, 'a;'); DELETE FROM missing; INSERT INTO t VALUES (2, 'b');"
    with pytest.raises(ValueError, match="no such table: missing"):
        connection.cursor().executescript(script)
    assert connection.execute("SELECT value FROM t").fetchall() == [("a;",)]


@contextlib.contextmanager
def tellers(url: str, outcomes: dict[str, str]) -> Iterator[Iterator[str]]:
    """Runs the workers during the block, which gets their outcomes as they are recorded."""
    (stop_reader, stop_writer), (reader, writer) = os.pipe(), os.pipe()
    commands = [[sys.executable, teller.__file__, url, str(name)] for name in range(WORKERS)]
    workers = [subprocess.Popen(one, stdin=stop_reader, stdout=writer) for one in commands]
    os.close(stop_reader)
    os.close(writer)

    def record() -> Iterator[str]:
        with open(reader) as lines:
            for line in lines:
                transfer, outcome = line.rstrip().split(" ", 1)
                code = re.search("|".join([*ROLLED_BACK, "OUTCOME_UNKNOWN"]), outcome)
                outcomes[transfer] = code[0] if code else outcome
                yield outcomes[transfer]

    recorded = record()
    try:
        yield recorded
    finally:
        os.close(stop_writer)
        list(recorded)
        assert [worker.wait() for worker in workers] == [0] * WORKERS


def await_transfers(url: str, recorded: Iterator[str]) -> None:
    """Checks the sum until the database has a phase's worth of new transfers."""
    query = "SELECT sum(balance), (SELECT count(*) FROM transfers) FROM accounts"
    counts = []
    for _ in recorded:
        with contextlib.suppress(ValueError):  # The failover can also interrupt a read.
            [(total, count)] = libsql.connect(url).execute(query).fetchall()
            assert total == teller.ACCOUNTS * OPENING_BALANCE
            counts.append(count)
            if count >= counts[0] + TRANSFERS_PER_PHASE:
                return
    pytest.fail("the workers have exited")


def audit(auditor: Any, outcomes: dict[str, str]) -> None:
    """Checks the balances against the recorded transfers, and those against the outcomes."""
    expected = [OPENING_BALANCE] * teller.ACCOUNTS
    applied = set()
    for transfer, source, target, amount in auditor.execute("SELECT * FROM transfers").fetchall():
        assert transfer not in applied
        applied.add(transfer)
        expected[source] -= amount
        expected[target] += amount
    balances = auditor.execute("SELECT balance FROM accounts ORDER BY id").fetchall()
    assert [balance for (balance,) in balances] == expected
    for transfer, outcome in outcomes.items():
        assert outcome in ["ok", "OUTCOME_UNKNOWN", *ROLLED_BACK]
        if outcome != "OUTCOME_UNKNOWN":
            assert (transfer in applied) == (outcome == "ok"), (transfer, outcome)


@pytest.mark.parametrize("number", range(int(os.environ.get("FAILOVERS", "1"))))
def test_transactions_keep_the_sum_through_a_failover(number: int) -> None:
    with nodes.cluster(3) as processes:
        leader, follower = leader_and_follower(list(processes))
        url = f"http://{follower}"
        setup = libsql.connect(url)
        setup.execute("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
        # The id of a transfer is no key, so that a second execution would leave a second row.
        setup.execute("CREATE TABLE transfers (id TEXT, source INT, target INT, amount INT)")
        opening = [(account, OPENING_BALANCE) for account in range(teller.ACCOUNTS)]
        setup.executemany("INSERT INTO accounts VALUES (?, ?)", opening)
        setup.commit()
        outcomes: dict[str, str] = {}
        with tellers(url, outcomes) as recorded:
            await_transfers(url, recorded)
            processes[leader].kill()
            processes[leader].wait()
            await_transfers(url, recorded)
        audit(setup, outcomes)
        print(f"failover {number}: {dict(collections.Counter(outcomes.values()))}")
