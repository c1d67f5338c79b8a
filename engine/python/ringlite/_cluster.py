"""A cluster of several nodes in this process."""

import contextlib
import pathlib
import time
from collections.abc import Iterable

from . import _native
from ._errors import ProgrammingError, RetryableError, StoppedError
from ._functions import Definition
from ._node import Node
from ._settings import Path

_LOOK_AGAIN_SECONDS = 0.01


class Cluster:
    """Starts nodes 1 to size on the loopback interface, for tests and experiments.

    Each node has its own subdirectory and receives the settings. A later start in the same
    directory reuses the data and ports. All nodes stop at the end of a with block.

    Example:
        with ringlite.Cluster("data") as cluster:
            cluster.leader().stop()
            cluster.leader().connect().execute("SELECT 1")
    """

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        *,
        functions: Iterable[Definition] = (),
        **settings: object,
    ) -> None:
        self.nodes: dict[int, Node] = {}
        """The nodes by their ids, also those that have stopped."""
        self._directory = pathlib.Path(directory).absolute()
        self._members = dict(enumerate(_addresses(self._directory, size), start=1))
        self._functions = list(functions)
        self._settings = settings
        with contextlib.ExitStack() as started:
            for node_id in self._members:
                started.enter_context(self.restart(node_id))
            for node in self.nodes.values():
                node.wait_for_leader()
            started.pop_all()

    def restart(self, node_id: int) -> Node:
        """Starts a node again, stopping it first if necessary. Reopen its connections."""
        if node_id not in self._members:
            raise ProgrammingError(f"there is no node {node_id}, only {list(self._members)}")
        if node_id in self.nodes:
            self.nodes[node_id].stop()
        directory = self._directory / f"node-{node_id}"
        self.nodes[node_id] = Node(
            directory,
            id=node_id,
            cluster=self._members,
            functions=self._functions,
            **self._settings,
        )
        return self.nodes[node_id]

    def leader(self, timeout: float = 10.0) -> Node:
        """Returns the leader. Raises RetryableError if there is none within timeout seconds."""
        deadline = time.monotonic() + timeout
        while True:
            for node_id, node in self.nodes.items():
                with contextlib.suppress(RetryableError, StoppedError):
                    if node.wait_for_leader(0) == node_id:
                        return node
            if time.monotonic() >= deadline:
                raise RetryableError(f"no leader after {timeout} s: does a majority run?")
            time.sleep(_LOOK_AGAIN_SECONDS)

    def stop(self) -> None:
        """Stops all nodes."""
        with contextlib.ExitStack() as all_nodes:
            for node in self.nodes.values():
                all_nodes.enter_context(node)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _addresses(directory: pathlib.Path, size: int) -> list[str]:
    """Returns the addresses of an earlier start, which the nodes have stored, or free ones."""
    if size < 1:
        raise ProgrammingError(f"a cluster has at least one node, and not {size}")
    file = directory / "addresses"
    if not file.exists():
        directory.mkdir(parents=True, exist_ok=True)
        file.write_text("".join(f"{address}\n" for address in _native.free_addresses(size)))
    addresses = file.read_text().split()
    if len(addresses) != size:
        raise ProgrammingError(
            f"the cluster in {directory} has {len(addresses)} nodes: name that size, or another "
            "directory"
        )
    return addresses
