#!/usr/bin/env python3
"""Measures change capture: the delay of events, the cost for commits, and many consumers.

It needs only the `ringlite` binary. The data goes into the current directory.
"""

import argparse
import multiprocessing
import resource
import select
import socket
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median

from nodes import Node, Writer, cluster

SCHEMA = "CREATE TABLE t (id INTEGER PRIMARY KEY, value); CREATE TABLE other (value)"
INSERT = "INSERT INTO t VALUES (NULL, randomblob(100))"


def create(node: Node, database: str, captured: str) -> None:
    node.execute(f"{SCHEMA}; PRAGMA capture_changes = {captured}", database)


def subscribe(node: Node) -> socket.socket:
    stream, received = node.connect(), b""
    stream.sendall(b"GET /db/changes HTTP/1.0\r\n\r\n")
    while b"event: ready" not in received:
        received += (chunk := stream.recv(4096))
        if not chunk:
            raise RuntimeError(received)
    return stream


def latency(arguments: argparse.Namespace) -> None:
    """One commit per 5 ms, with one consumer at the leader or at a follower."""
    with cluster(arguments.binary, Path(), 3, []) as (leader, follower, _):
        create(leader, "main.db", "t")
        writer = Writer(leader, [INSERT])
        for name, node in (("leader", leader), ("follower", follower)):
            commits, events = [], []
            with subscribe(node) as stream:
                for _ in range(200 * arguments.repetitions):
                    time.sleep(0.005)
                    start = time.perf_counter()
                    writer.send()
                    writer.receive()
                    committed = time.perf_counter()
                    while b"data:" not in stream.recv(1 << 16):
                        pass
                    commits.append((committed - start) * 1e6)
                    events.append((time.perf_counter() - committed) * 1e6)
            print(f"{name}: commit {median(commits):.0f} us, event {median(events):.0f} us later")


def compare(label: str, repetitions: int, runs: dict[str, Callable[[], list[float]]]) -> None:
    """Prints the p50 of each run relative to that of the first, in alternating repetitions."""
    rounds = [[median(run()) for run in runs.values()] for _ in range(repetitions)]
    print(f"{label}: {median(times[0] for times in rounds):.0f} us")
    for index, name in list(enumerate(runs))[1:]:
        ratios = sorted(times[index] / times[0] for times in rounds)
        print(f"  {name}: {median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


def cost(arguments: argparse.Namespace) -> None:
    """A request of 64 autocommit inserts shares one log write, as 64 clients do."""
    settings = {"off": "OFF", "uncaptured": "other", "captured": "t"}
    for size, count in ((3, 1), (1, 1), (3, 64)):
        with cluster(arguments.binary, Path(), size, []) as (leader, *_):
            runs: dict[str, Callable[[], list[float]]] = {}
            for name, captured in settings.items():
                create(leader, name, captured)
                runs[name] = partial(Writer(leader, [INSERT] * count, name).times, 0.2)
            compare(f"{size} nodes, {count} inserts", 5 * arguments.repetitions, runs)


def read_all(streams: list[socket.socket]) -> None:
    by_number = {stream.fileno(): stream for stream in streams}
    with select.epoll() as poller:
        for number in by_number:
            poller.register(number, select.EPOLLIN)
        while True:
            for number, _ in poller.poll():
                by_number[number].recv(1 << 20)


def consumers(arguments: argparse.Namespace) -> None:
    """Consumers at the leader, of which every tenth never reads, and one commit per 5 ms."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    with cluster(arguments.binary, Path(), 3, []) as (leader, *_):
        create(leader, "main.db", "t")
        writer, memory = Writer(leader, [INSERT]), {}

        def run(count: int) -> list[float]:
            streams = [subscribe(leader) for _ in range(count)]
            reading = [stream for index, stream in enumerate(streams) if index % 10]
            reader = multiprocessing.get_context("fork").Process(target=read_all, args=(reading,))
            reader.start()
            times = writer.times(3, pause=0.005)
            memory[count] = leader.anonymous_mib()
            reader.kill()
            reader.join()
            for stream in streams:
                stream.close()
            # The node notices a closed connection when it writes to it.
            writer.times(0.5, pause=0.005)
            return times

        runs = {str(count): partial(run, count) for count in (0, arguments.consumers)}
        compare("no consumers", arguments.repetitions, dict(runs))
        print(f"MiB of memory by consumers: {memory}")


def main() -> None:
    measures = {"latency": latency, "cost": cost, "consumers": consumers}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("measure", choices=measures)
    parser.add_argument("--repetitions", type=int, default=7)
    parser.add_argument("--consumers", type=int, default=1000)
    arguments = parser.parse_args()
    measures[arguments.measure](arguments)


if __name__ == "__main__":
    main()
