"""Nodes that find each other by real discovery, over the memory transport."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest_asyncio

from mosaik import Network
from mosaik.groups import ConsensusConfig, Group
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.tickets import Ticket
from mosaik.transport import MemoryHub
from tests.replica.identity.validator import KIND, Validator
from tests.support.fakes import KEY, fast
from tests.support.probes import view_of

AnyGroup = Group[Any, Any, Any]


class Nodes:
    """Real networks with real discovery, over the memory transport."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.hub = MemoryHub()
        self._stack = stack

    async def start(self, *bootstrap: Network | str, ticket: bytes = b"", **more: Any) -> Network:
        addresses = [each if isinstance(each, str) else each.addresses[0] for each in bootstrap]
        more = {"identity": SecretKey.generate(), "transport": self.hub.bind, **more}
        network = await self._stack.enter_async_context(
            Network("test", bootstrap=addresses, **more)
        )
        if ticket:
            network.discovery().add_ticket(Ticket(KIND, ticket))
        return network

    def join(
        self,
        network: Network,
        config: ConsensusConfig | None = None,
        *,
        requires: bytes = b"",
        store: Any = "memory",
        machine: Any = None,
    ) -> AnyGroup:
        stage = network.groups().with_key(KEY).with_consensus_config(config or fast())
        if requires:
            stage = stage.require_ticket(Validator(requires))
        group: AnyGroup = (
            stage.with_state_machine(machine or Counter()).with_log_storage(store).join()
        )
        self._stack.push_async_callback(group.close)
        return group

    async def running(self, config: ConsensusConfig | None = None, **more: Any) -> AnyGroup:
        """Start a one-node group and count to 7. Its node becomes `first`."""
        self.first = await self.start(ticket=more.get("requires", b""))
        group = self.join(self.first, config, **more)
        await group.when().online()
        await group.execute(Counter.Increment(7))
        return group


@pytest_asyncio.fixture
async def nodes() -> AsyncIterator[Nodes]:
    async with AsyncExitStack() as stack:
        yield Nodes(stack)


def has_log(group: AnyGroup) -> bool:
    view = view_of(group)
    return view is not None and bool(view.cluster_id)
