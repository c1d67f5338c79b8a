"""What the suites of the clients ask of their cluster, under the name by which they look for it."""

import contextlib
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import harness
from dqlitewire import NodeInfo, NodeRole

import nodes


@dataclass
class Flip:
    """A change of leaders."""

    target: NodeInfo
    leader_after: str


class TestClusterControl:
    __test__ = False

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = addresses
        self.client = nodes.client(addresses)

    async def cluster_info(self) -> list[NodeInfo]:
        return await self.client.cluster_info()

    async def find_leader(self) -> str:
        return await self.client.find_leader()

    async def current_leader_node(self) -> NodeInfo:
        leader = await self.find_leader()
        return next(member for member in await self.cluster_info() if member.address == leader)

    async def transfer_leadership_to(self, node_id: int) -> None:
        await self.client.transfer_leadership(node_id)

    async def wait_for_leader_change(
        self,
        previous: str,
        *,
        timeout: float = harness.TIMEOUT_SECONDS,
    ) -> str:
        async def another() -> str | None:
            now = await self.find_leader()
            return now if now != previous else None

        return await nodes.until("another node leads", another, timeout) or ""

    async def force_leader_flip(self) -> Flip:
        old = await self.current_leader_node()
        others = [one for one in await self.cluster_info() if one.node_id != old.node_id]
        target = next(one for one in others if one.role == NodeRole.VOTER)
        await self.transfer_leadership_to(target.node_id)
        return Flip(target, await self.wait_for_leader_change(old.address))

    async def wait_for_role(
        self,
        node_id: int,
        role: NodeRole,
        *,
        timeout: float = harness.TIMEOUT_SECONDS,
    ) -> None:
        async def has_it() -> bool:
            members = await self.cluster_info()
            return any(one.node_id == node_id and one.role == role for one in members)

        await nodes.until(f"node {node_id} is {role.name}", has_it, timeout)

    async def lead_from(self, address: str) -> None:
        """Has this node lead, if it does not yet."""

        async def leads() -> bool:
            if await self.find_leader() == address:
                return True
            members = await self.cluster_info()
            await self.transfer_leadership_to(
                next(one.node_id for one in members if one.address == address)
            )
            return False

        await nodes.until(f"{address} leads", leads)

    @contextlib.asynccontextmanager
    async def spare_node(self) -> AsyncIterator[NodeInfo]:
        """One node more, for as long as the block takes."""
        address = harness.free_address()

        async def joined() -> NodeInfo | None:
            members = await self.cluster_info()
            return next((one for one in members if one.address == address), None)

        with (
            tempfile.TemporaryDirectory(prefix="ringlite-clients-") as name,
            nodes.node(Path(name, "data"), address, self.addresses[0]),
        ):
            spare = await nodes.until("the node has joined", joined)
            assert spare is not None
            yield spare
            await self.client.remove_node(spare.node_id)
