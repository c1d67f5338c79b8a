"""Runs nodes and other processes for the tests. The binary is $RINGLITE."""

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
from typing import Any, TypeVar

T = TypeVar("T")
EXAMPLES = Path(__file__).resolve().parents[2] / "docs/examples"
TIMEOUT_SECONDS = 60

_used_ports: set[int] = set()


def until(what: str, probe: Callable[[], T | None]) -> T:
    """Polls until the probe returns a true value. A server that is starting may raise OSError."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := probe():
                return result
        time.sleep(0.02)
    raise TimeoutError(f"timed out waiting until {what}")


def free_address() -> str:
    """Returns an unused address below the ephemeral ports, and apart from other suites' ports."""
    while True:
        port = random.randrange(1_100, 2_000)
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            if port not in _used_ports:
                _used_ports.add(port)
                return f"127.0.0.1:{port}"


def spawn(*command: str | Path, signal: str = "KILL", **options: Any) -> subprocess.Popen[bytes]:
    """Starts a process that receives a signal if the tests die."""
    return subprocess.Popen(["setpriv", "--pdeathsig", signal, *command], **options)


class Cluster:
    """Nodes in separate processes. Their logs are next to their data directories."""

    def __init__(self, directory: Path, size: int, *options: str) -> None:
        self.addresses = [free_address() for _ in range(size)]
        self.hosts = ",".join(self.addresses)
        self._directory = directory
        self._options = options
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> "Cluster":
        for address in self.addresses:
            self._start(address)
        return self

    def __exit__(self, *_: object) -> None:
        for address in list(self._processes):
            self._kill(address)

    def _start(self, address: str) -> None:
        members = ",".join(f"{n}={member}" for n, member in enumerate(self.addresses, 1))
        number = str(self.addresses.index(address) + 1)
        command = [os.environ["RINGLITE"], "serve", str(self._directory / number)]
        # The long timeout avoids unplanned elections on a busy machine.
        command += ["--id", number, "--cluster", members, "--election-timeout", "1s"]
        with (self._directory / f"{number}.log").open("ab") as log:
            self._processes[address] = spawn(*command, *self._options, stdout=log, stderr=log)

    def _kill(self, address: str) -> None:
        process = self._processes.pop(address)
        process.kill()
        process.wait()

    def leader(self) -> str:
        """Waits until all running nodes are reachable and one leads, and returns its address."""

        def probe() -> str | None:
            leaders = []
            for address in self._processes:
                with urllib.request.urlopen(f"http://{address}/status", timeout=5) as response:
                    if json.load(response)["store"]["raft"]["state"] == "Leader":
                        leaders.append(address)
            return leaders[0] if len(leaders) == 1 else None

        return until("a leader is elected", probe)

    @contextlib.contextmanager
    def leader_killed(self) -> Iterator[None]:
        """Kills the leader, and restarts it after the block."""
        address = self.leader()
        self._kill(address)
        try:
            yield
        finally:
            self._start(address)

    def url(self, database: str) -> str:
        """Returns the URL for SQLAlchemy."""
        return f"ringlite:///{database}?" + "&".join(f"host={one}" for one in self.addresses)
