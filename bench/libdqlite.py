#!/usr/bin/env python3
"""Compares Ringlite's libdqlite with the system's, in alternating runs of three nodes.

It needs dqlite-benchmark and dqlite-demo, from Debian's go-dqlite. The data goes into the current
directory.
"""

import argparse
import http.client
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median

STARTUP_SECONDS = 60


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        sockets = (socket.create_server(("127.0.0.1", 0)) for _ in range(count))
        return [f"127.0.0.1:{stack.enter_context(bound).getsockname()[1]}" for bound in sockets]


@contextmanager
def running(command: list[str], library: str) -> Iterator[subprocess.Popen[bytes]]:
    environment = {**os.environ, "LD_LIBRARY_PATH": library}
    quiet = subprocess.DEVNULL
    with subprocess.Popen(command, env=environment, stdout=quiet, stderr=quiet) as process:
        try:
            yield process
        finally:
            process.kill()


def write_times(library: str, workers: int, seconds: int) -> list[float]:
    """Returns the milliseconds of each successful write of dqlite-benchmark on the leader."""
    first, *others = addresses = free_addresses(3)
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(dir="."))
        program = ["dqlite-benchmark", f"--dir={directory}"]
        load = [f"--workers={workers}", f"--duration={seconds}", f"--cluster={','.join(addresses)}"]
        leader = [*program, f"--db={first}", "--driver", *load]
        driver = stack.enter_context(running(leader, library))
        for address in others:
            time.sleep(0.5)
            stack.enter_context(running([*program, f"--db={address}", f"--join={first}"], library))
        driver.wait(STARTUP_SECONDS + seconds)
        times: list[float] = []
        for result in Path(directory).glob("**/results/*"):
            lines = result.read_text().split("[ms]\n")[1].split("errors\n")[0].splitlines()
            times += (float(line.split()[1]) for line in lines if line)
        return times


def latency(library: str, seconds: int) -> float:
    return median(write_times(library, 1, seconds))


def rate(library: str, seconds: int) -> float:
    return len(write_times(library, 16, seconds)) / seconds


def put(address: str) -> None:
    """Retries a write through dqlite-demo until it succeeds."""
    deadline = time.monotonic() + STARTUP_SECONDS
    while time.monotonic() < deadline:
        connection = http.client.HTTPConnection(address, timeout=STARTUP_SECONDS)
        with suppress(OSError), closing(connection):
            connection.request("PUT", "/key", "value")
            if connection.getresponse().read() == b"done\n":
                return
        time.sleep(0.001)
    raise TimeoutError(f"no write succeeds at {address}")


def pause(library: str) -> float:
    """Returns the milliseconds from the leader's kill to the next write at another node."""
    addresses = free_addresses(6)
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(dir="."))
        nodes: list[subprocess.Popen[bytes]] = []
        for node, api in zip(addresses[:3], addresses[3:], strict=True):
            join = [f"--join={addresses[0]}"] if nodes else []
            command = ["dqlite-demo", f"--dir={directory}", f"--db={node}", f"--api={api}", *join]
            nodes.append(stack.enter_context(running(command, library)))
            put(api)
        # The application promotes the other nodes to voters.
        time.sleep(2)
        put(addresses[4])
        start = time.monotonic()
        nodes[0].kill()
        nodes[0].wait()
        put(addresses[4])
        return (time.monotonic() - start) * 1000


def compare(name: str, measure: Callable[[str], float], library: str, runs: int) -> None:
    pairs = [(measure(library), measure("")) for _ in range(runs)]
    ratios = [ringlite / dqlite for ringlite, dqlite in pairs]
    ringlite, dqlite = (median(values) for values in zip(*pairs, strict=True))
    spread = f"{min(ratios):.3f} to {max(ratios):.3f}"
    print(f"{name}: {ringlite:.2f}, dqlite {dqlite:.2f}, ratio {median(ratios):.3f} ({spread})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("library", type=Path, help="the directory with Ringlite's libdqlite.so.0")
    parser.add_argument("--runs", type=int, default=5, help="runs with each library")
    parser.add_argument("--seconds", type=int, default=5, help="the length of a run with writers")
    options = parser.parse_args()
    if not (options.library / "libdqlite.so.0").exists():
        parser.error(f"{options.library} has no libdqlite.so.0: run engine/libdqlite/install.sh")
    measures: dict[str, Callable[[str], float]] = {
        "one writer, p50 in ms": partial(latency, seconds=options.seconds),
        "16 writers, commits/s": partial(rate, seconds=options.seconds),
        "pause after the leader's kill, ms": pause,
    }
    for name, measure in measures.items():
        compare(name, measure, str(options.library.resolve()), options.runs)


if __name__ == "__main__":
    main()
