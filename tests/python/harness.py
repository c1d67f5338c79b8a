"""Runs nodes and other processes for all Python suites. The binary is $RINGLITE.

It uses only the standard library, because each suite has its own virtual environment.
"""

import contextlib
import json
import os
import random
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "docs/examples"
TIMEOUT_SECONDS = 60

_reservations: list[socket.socket] = []


def until[T](what: str, probe: Callable[[], T | None]) -> T:
    """Polls until the probe returns a true value. A server that is starting may raise OSError."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := probe():
                return result
        time.sleep(0.02)
    raise TimeoutError(f"timed out waiting until {what}")


def free_address() -> str:
    """Returns an unused address below the ephemeral ports, and apart from other languages' ports.

    Suites run concurrently, so an abstract socket reserves the port until this process exits.
    """
    while True:
        port = random.SystemRandom().randrange(4_000, 7_000)
        reservation = socket.socket(socket.AF_UNIX)
        with contextlib.suppress(OSError), socket.socket() as probe:
            reservation.bind(f"\0ringlite-test-port-{port}")
            probe.bind(("127.0.0.1", port))
            _reservations.append(reservation)
            return f"127.0.0.1:{port}"
        reservation.close()


def spawn(*command: str | Path, signal: str = "KILL", **options: Any) -> subprocess.Popen[bytes]:
    """Starts a process that receives a signal if the tests die."""
    return subprocess.Popen(["setpriv", "--pdeathsig", signal, *command], **options)


def serve(directory: Path, *options: str) -> subprocess.Popen[bytes]:
    """Starts a node. Its log is next to its data directory."""
    with directory.with_suffix(".log").open("ab") as log:
        return spawn(os.environ["RINGLITE"], "serve", directory, *options, stdout=log, stderr=log)


def kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


class Cluster:
    """Nodes in separate processes, which run for as long as the `with` block.

    They bootstrap together with the ids 1, 2 and so on. With `joins`, the first one bootstraps
    alone and the others join it. A long election timeout avoids elections on a busy machine.
    """

    def __init__(
        self,
        directory: Path,
        size: int,
        *options: str,
        election_timeout: str = "1s",
        joins: bool = False,
    ) -> None:
        self.addresses = [free_address() for _ in range(size)]
        self.hosts = ",".join(self.addresses)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._directory = directory
        self._options = ["--election-timeout", election_timeout, *options]
        self._joins = joins

    def __enter__(self) -> Cluster:
        for address in self.addresses:
            self._start(address)
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes.values():
            kill(process)

    def _start(self, address: str) -> None:
        number = self.addresses.index(address) + 1
        if self._joins:
            options = ["--listen", address]
            if number > 1:
                options += ["--join", self.addresses[0]]
        else:
            members = ",".join(f"{n}={member}" for n, member in enumerate(self.addresses, 1))
            options = ["--id", str(number), "--cluster", members]
        self.processes[address] = serve(self._directory / str(number), *options, *self._options)

    def leader(self) -> str:
        """Waits until all running nodes are reachable and one leads, and returns its address."""

        def probe() -> str | None:
            leaders = []
            for address in self.processes:
                with urllib.request.urlopen(f"http://{address}/status", timeout=5) as response:
                    if json.load(response)["store"]["raft"]["state"] == "Leader":
                        leaders.append(address)
            return leaders[0] if len(leaders) == 1 else None

        return until("a leader is elected", probe)

    @contextlib.contextmanager
    def leader_killed(self) -> Iterator[None]:
        """Kills the leader, and restarts it after the block."""
        address = self.leader()
        kill(self.processes.pop(address))
        try:
            yield
        finally:
            self._start(address)

    def url(self, database: str) -> str:
        """Returns the URL for SQLAlchemy."""
        return f"ringlite:///{database}?" + "&".join(f"host={one}" for one in self.addresses)
