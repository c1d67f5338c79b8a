"""A worker that moves money between accounts with `libsql`, until its standard input ends.

usage: teller.py URL NAME

It prints the id and the outcome of each transfer. Workers are processes, because `libsql` holds the
GIL while it waits for the write lock.
"""

import contextlib
import itertools
import random
import select
import sys
from typing import Any

import libsql

ACCOUNTS = 5


def move(connection: Any, transfer: str, begin: str) -> None:
    """Computes the balances in the client, so that a lost update changes the sum."""
    source, target = random.sample(range(ACCOUNTS), 2)
    amount = random.randint(1, 100)  # noqa: S311
    connection.execute(begin)
    for account, change in [(source, -amount), (target, amount)]:
        found = connection.execute("SELECT balance FROM accounts WHERE id = ?", (account,))
        values = (found.fetchall()[0][0] + change, account)
        connection.execute("UPDATE accounts SET balance = ? WHERE id = ?", values)
    record = (transfer, source, target, amount)
    connection.execute("INSERT INTO transfers VALUES (?, ?, ?, ?)", record)
    connection.commit()


def main(url: str, name: str) -> None:
    connection = libsql.connect(url)
    for number in itertools.count():
        if select.select([sys.stdin], [], [], 0)[0]:
            return
        transfer, outcome = f"{name}-{number}", "ok"
        try:
            move(connection, transfer, "BEGIN" if number % 2 else "BEGIN IMMEDIATE")
        except ValueError as error:
            outcome = repr(error)
            # A connection whose transaction was lost in a failover never recovers.
            with contextlib.suppress(ValueError):
                connection.rollback()
            connection = libsql.connect(url)
        sys.stdout.write(f"{transfer} {outcome}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
