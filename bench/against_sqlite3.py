#!/usr/bin/env python3
"""Compares the Python module, CSV import and dump loading with sqlite3, in alternating runs.

usage: against_sqlite3.py RINGLITE_BINARY [REPETITIONS]

It needs the wheel and the sqlite3 shell. The data goes into the current directory.
"""

import csv
import os
import random
import resource
import socket
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import ringlite

ROWS = 100_000
FILE_ROWS = 500_000
TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, price REAL, note TEXT)"

Connection = sqlite3.Connection | ringlite.Connection
Times = dict[str, float]


def rows(count: int) -> Iterator[tuple[int, str, float, str]]:
    draw = random.Random(1)
    for key in range(1, count + 1):
        yield (
            key,
            f"item {draw.getrandbits(32)}",
            draw.randrange(10**6) / 100,
            draw.randbytes(30).hex(),
        )


def python_times(connection: Connection) -> Times:
    """The elapsed time of executemany with its commit, and of point reads."""
    with closing(connection):
        connection.execute(TABLE)
        values = list(rows(ROWS))
        start = time.perf_counter()
        connection.executemany("INSERT INTO t VALUES (?, ?, ?, ?)", values)
        connection.commit()
        written = time.perf_counter()
        for key in range(1, ROWS + 1):
            connection.execute("SELECT name FROM t WHERE id = ?", (key,)).fetchone()
        return {"executemany": written - start, "point reads": time.perf_counter() - written}


def cpu_time(command: list[str], node: int | None = None) -> float:
    """The CPU time of a command, and that of the node's process meanwhile."""

    def used() -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        fields = Path(f"/proc/{node}/stat").read_text().split()[13:15] if node else []
        ticks = sum(map(int, fields))
        return children.ru_utime + children.ru_stime + ticks / os.sysconf("SC_CLK_TCK")

    before = used()
    subprocess.run(command, check=True, capture_output=True)
    return used() - before


@contextmanager
def served(program: str, data: Path) -> Iterator[tuple[str, int]]:
    """The address and the process of a single node."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    command = [program, "serve", str(data), "--listen", address]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as node:
        try:
            yield address, node.pid
        finally:
            node.terminate()


def measure_ringlite(program: str, files: Path, data: Path) -> Times:
    times = python_times(ringlite.connect(data / "embedded"))
    with served(program, data / "served") as (address, node):
        shell = [program, "shell", address]
        cpu_time([*shell, TABLE])
        times["CSV import"] = cpu_time([program, "import", address, f"{files}/t.csv", "t"], node)
        times["dump load"] = cpu_time([*shell, "--db", "loaded", f".read {files}/t.sql"], node)
    return times


def measure_sqlite(files: Path, data: Path) -> Times:
    def shell(name: str, *commands: str) -> float:
        return cpu_time(["sqlite3", str(data / name), "PRAGMA journal_mode = WAL", *commands])

    connection = sqlite3.connect(data / "embedded")
    connection.execute("PRAGMA journal_mode = WAL")
    times = python_times(connection)
    times["CSV import"] = shell("imported", TABLE, f".import --csv --skip 1 {files}/t.csv t")
    times["dump load"] = shell("loaded", f".read {files}/t.sql")
    return times


def write_files(files: Path) -> None:
    with open(files / "t.csv", "w", newline="") as file:
        csv.writer(file).writerows([("id", "name", "price", "note"), *rows(FILE_ROWS)])
    commands = [TABLE, ".import --csv --skip 1 t.csv t", ".output t.sql", ".dump"]
    subprocess.run(["sqlite3", ":memory:", *commands], check=True, cwd=files)


def main(program: str, repetitions: str = "5") -> None:
    with tempfile.TemporaryDirectory(dir=".") as name:
        files = Path(name).resolve()
        write_files(files)
        systems: list[tuple[Callable[[Path], Times], list[Times]]] = [
            (lambda data: measure_ringlite(program, files, data), []),
            (lambda data: measure_sqlite(files, data), []),
        ]
        for repetition in range(int(repetitions)):
            for measure, results in systems[:: -1 if repetition % 2 else 1]:
                with tempfile.TemporaryDirectory(dir=files) as data:
                    results.append(measure(Path(data)))
    (_, own), (_, other) = systems
    for what in own[0]:
        ratios = [ours[what] / theirs[what] for ours, theirs in zip(own, other, strict=True)]
        seconds = statistics.median(times[what] for times in own)
        spread = f"from {min(ratios):.2f} to {max(ratios):.2f}"
        print(f"{what}: {seconds:.2f} s, {statistics.median(ratios):.2f} x sqlite3, {spread}")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(*sys.argv[1:])
