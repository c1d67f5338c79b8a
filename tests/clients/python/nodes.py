"""Starts nodes of Ringlite for tests. The binary is $RINGLITE."""

import asyncio
import contextlib
import ctypes
import os
import random
import signal
import socket
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from dqliteclient.cluster import ClusterClient
from dqliteclient.node_store import MemoryNodeStore
from dqlitewire import NodeRole

PATIENCE = 60.0
"""How long anything may take that a test waits for, in seconds."""

STEADY = ["--election-timeout", "5s"]
"""A leader on a machine with more work than cores is silent for a while now and then."""

_DEATH_SIGNAL = 1  # PR_SET_PDEATHSIG
_LIBC = ctypes.CDLL(None)
_given: set[int] = set()


async def until[T](what: str, ask: Callable[[], Awaitable[T]], seconds: float = PATIENCE) -> T:
    """Asks until the answer is something, and returns that."""
    trouble: Exception | None = None
    try:
        async with asyncio.timeout(seconds):
            while True:
                try:
                    if answer := await ask():
                        return answer
                except Exception as error:  # nodes that start or elect give all sorts of them
                    trouble = error
                await asyncio.sleep(0.02)
    except TimeoutError:
        raise TimeoutError(f"waited for {seconds} s until {what}") from trouble


def free_address() -> str:
    """An address that nobody listens at, below the ports that outgoing connections get."""
    while True:
        port = random.randrange(4_000, 7_000)  # noqa: S311
        with contextlib.suppress(OSError), socket.socket() as one:
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            one.bind(("127.0.0.1", port))
            if port not in _given:
                _given.add(port)
                return f"127.0.0.1:{port}"


@contextlib.contextmanager
def node(
    directory: Path, address: str, join: str | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """A node that runs as long as the block does. Its log lies beside its directory."""
    command = [os.environ["RINGLITE"], "serve", str(directory), "--listen", address, *STEADY]
    if join is not None:
        command += ["--join", join]
    with directory.with_suffix(".log").open("ab") as log:
        process = subprocess.Popen(
            command,
            stdout=log,
            stderr=log,
            preexec_fn=lambda: _LIBC.prctl(_DEATH_SIGNAL, signal.SIGKILL),
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def client(addresses: list[str]) -> ClusterClient:
    return ClusterClient(MemoryNodeStore(addresses), timeout=5)


@contextlib.contextmanager
def cluster(count: int) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """The processes of nodes that all vote, by their addresses."""
    addresses = [free_address() for _ in range(count)]

    async def all_vote() -> bool:
        members = await client(addresses).cluster_info()
        return sum(member.role == NodeRole.VOTER for member in members) == count

    with (
        tempfile.TemporaryDirectory(prefix="ringlite-clients-") as name,
        contextlib.ExitStack() as on,
    ):
        processes = {}
        for number, address in enumerate(addresses):
            join = addresses[0] if number else None
            started = node(Path(name, str(number)), address, join)
            processes[address] = on.enter_context(started)
        try:
            asyncio.run(until("all nodes vote", all_vote))
        except TimeoutError:
            for log in sorted(Path(name).glob("*.log")):
                print(f"--- {log}\n{log.read_text()[-4000:]}")
            raise
        yield processes
