"""The harness's clusters, as dqlite's asynchronous client sees them."""

import asyncio
import contextlib
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from dqliteclient.cluster import ClusterClient
from dqliteclient.node_store import MemoryNodeStore
from dqlitewire import NodeRole
from harness import TIMEOUT_SECONDS, Cluster, kill, serve

ELECTION_TIMEOUT = "5s"
"""The timeout is long, because a leader on a busy machine is sometimes silent."""


async def until[T](
    what: str, probe: Callable[[], Awaitable[T]], seconds: float = TIMEOUT_SECONDS
) -> T:
    """Polls until the probe returns a true value, and returns that."""
    trouble: Exception | None = None
    try:
        async with asyncio.timeout(seconds):
            while True:
                try:
                    if result := await probe():
                        return result
                except Exception as error:  # nodes that start or elect give all sorts of them
                    trouble = error
                await asyncio.sleep(0.02)
    except TimeoutError:
        raise TimeoutError(f"waited for {seconds} s until {what}") from trouble


@contextlib.contextmanager
def node(directory: Path, address: str, join: str) -> Iterator[None]:
    """A node that joins a cluster, and runs as long as the block does."""
    options = ["--listen", address, "--join", join, "--election-timeout", ELECTION_TIMEOUT]
    process = serve(directory, *options)
    try:
        yield
    finally:
        kill(process)


def client(addresses: list[str]) -> ClusterClient:
    return ClusterClient(MemoryNodeStore(addresses), timeout=5)


@contextlib.contextmanager
def cluster(count: int) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """The processes of nodes that all vote, by their addresses."""

    async def all_vote() -> bool:
        members = await client(started.addresses).cluster_info()
        return sum(member.role == NodeRole.VOTER for member in members) == count

    with (
        tempfile.TemporaryDirectory(prefix="ringlite-clients-") as name,
        Cluster(Path(name), count, election_timeout=ELECTION_TIMEOUT, joins=True) as started,
    ):
        try:
            asyncio.run(until("all nodes vote", all_vote))
        except TimeoutError:
            for log in sorted(Path(name).glob("*.log")):
                print(f"--- {log}\n{log.read_text()[-4000:]}")
            raise
        yield started.processes
