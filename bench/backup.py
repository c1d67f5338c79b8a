#!/usr/bin/env python3
"""Measures the continuous backup: commit latency, uploaded bytes, memory and requests.

It needs only the `ringlite` binary. The data goes into the current directory.
"""

import argparse
import shutil
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from nodes import Node, Writer, cluster, free_address, serve

MIB = 1 << 20


@contextmanager
def peak_memory(node: Node, label: str) -> Iterator[None]:
    samples, done, start = [node.anonymous_mib()], threading.Event(), time.monotonic()

    def sample() -> None:
        while not done.wait(0.02):
            samples.append(node.anonymous_mib())

    threading.Thread(target=sample, daemon=True).start()
    yield
    done.set()
    print(f"{label}: {time.monotonic() - start:.1f} s, at most {max(samples):.1f} MiB of memory")


def latency(arguments: argparse.Namespace, directory: Path, url: str) -> None:
    """One client's inserts on new clusters, alternately without and with the backup."""

    def run(options: list[str]) -> list[float]:
        with cluster(arguments.binary, directory, 3, options) as (leader, *_):
            leader.execute("CREATE TABLE t (key BLOB UNIQUE, value)")
            writer = Writer(leader, ["INSERT INTO t VALUES (randomblob(16), randomblob(100))"])
            return statistics.quantiles(writer.times(20), n=100)

    pairs = [
        (run([]), run(["--backup-to", url.replace("RUN", f"run-{number}")]))
        for number in range(arguments.repetitions)
    ]
    for percentile in (50, 99):
        ratios = sorted(on[percentile - 1] / off[percentile - 1] for off, on in pairs)
        base = statistics.median(off[percentile - 1] for off, _ in pairs)
        spread = f"{ratios[0]:.2f} to {ratios[-1]:.2f}"
        print(f"p{percentile}: {statistics.median(ratios):.2f} times {base:.0f} us ({spread})")


def size(arguments: argparse.Namespace, directory: Path, url: str) -> None:
    """A database with one row in each page, of which every hundredth changes."""
    page, address, data = arguments.page_size, free_address(), directory / "node"
    rows, batch, value = arguments.mebibytes * MIB // page, 8 * MIB // page, page * 7 // 8
    update = f"UPDATE t SET value = randomblob({value}) WHERE rowid IN (SELECT * FROM changed)"
    with serve(arguments.binary, data, address, []) as node:
        node.leader()
        create = ["cluster", "create", address, "main.db", "--page-size", str(page)]
        subprocess.run([arguments.binary, *create], check=True, capture_output=True)
        node.execute("CREATE TABLE t (value)")
        numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
        blob = "zeroblob" if arguments.zeros else "randomblob"
        for _ in range(rows // batch):
            node.execute(f"{numbers.format(batch)} INSERT INTO t SELECT {blob}({value}) FROM n")
        node.execute(f"CREATE TABLE changed AS {numbers.format(rows // 100)} SELECT 100 * i FROM n")
    with serve(arguments.binary, data, address, []) as node:
        node.leader()
        with peak_memory(node, "the update, without a backup"):
            node.execute(update)
            time.sleep(10)
    with serve(arguments.binary, data, address, ["--backup-to", url]) as node:
        node.leader()
        with peak_memory(node, "the full copy"):
            full = node.backup()["uploaded_bytes"]
        with peak_memory(node, "the update and its backup"):
            node.execute(update)
            changes = node.backup()["uploaded_bytes"] - full
        share = changes / MIB / arguments.mebibytes
        print(f"uploaded {full / MIB:.0f} MiB, then {changes / MIB:.1f} MiB ({share:.2%})")
    with serve(arguments.binary, data, address, ["--backup-to", url]) as node:
        node.leader()
        with peak_memory(node, "resuming after a restart"):
            node.backup()
    shutil.rmtree(data)


def requests(arguments: argparse.Namespace, directory: Path, url: str) -> None:
    """Requests of rounds in which one database, all of them or none have changed."""
    names = [f"tenant-{number}" for number in range(arguments.databases)]
    with serve(arguments.binary, directory / "node", free_address(), ["--backup-to", url]) as node:
        node.leader()
        for name in names:
            node.execute("CREATE TABLE t (value)", name)
        before = node.backup()["requests"]
        for changed in (names[:1], names, []):
            with peak_memory(node, f"a round with {len(changed)} changed"):
                for name in changed:
                    node.execute("INSERT INTO t VALUES (1)", name)
                after = node.backup()["requests"]
            print(f"{after - before} requests")
            before = after


def main() -> None:
    measures = {"latency": latency, "size": size, "requests": requests}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("measure", choices=measures)
    parser.add_argument("--backup-to", help="a URL whose prefix contains RUN; default: a directory")
    parser.add_argument("--repetitions", type=int, default=7)
    parser.add_argument("--mebibytes", type=int, default=5120)
    parser.add_argument("--page-size", type=int, default=4096)
    parser.add_argument("--zeros", action="store_true", help="fill with zeros, for a small backup")
    parser.add_argument("--databases", type=int, default=1000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=".") as directory:
        url = arguments.backup_to or f"{directory}/RUN"
        measures[arguments.measure](arguments, Path(directory), url)


if __name__ == "__main__":
    main()
