"""A group of one member on the in-memory transport."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any, NamedTuple, TypeVar

from mosaik import Client, ConsensusConfig, Group, Network, Operator
from mosaik.config import ClientsSection, Config
from mosaik.machines import StateMachine
from mosaik.tickets import TicketValidator
from mosaik.transport import MemoryHub
from tests.support import fakes

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")

KEY = fakes.KEY
ALONE = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0)


class Member(NamedTuple):
    hub: MemoryHub
    network: Network
    group: Group[Any, Any, Any]

    def client(self, machine: StateMachine[C, Q, R], **options: Any) -> Client[C, Q, R]:
        defaults: dict[str, Any] = {"bootstrap": self.network.addresses, "key": KEY}
        return Client("app", machine=machine, transport=self.hub.bind, **(defaults | options))


@asynccontextmanager
async def member(
    machine: StateMachine[Any, Any, Any],
    limits: ClientsSection | None = None,
    validator: TicketValidator | None = None,
) -> AsyncGenerator[Member]:
    hub, config = MemoryHub(), Config(clients=limits or ClientsSection())
    async with Network("app", transport=hub.bind, config=config) as network:
        builder = network.groups().with_key(KEY).with_consensus_config(ALONE)
        if validator is not None:
            builder = builder.require_ticket(validator)
        async with builder.with_state_machine(machine).join() as group:
            await group.when().online()
            yield Member(hub, network, group)


@asynccontextmanager
async def operator_of(node: Member, **options: Any) -> AsyncGenerator[Operator]:
    defaults: dict[str, Any] = {"bootstrap": node.network.addresses, "key": KEY}
    async with Operator("app", transport=node.hub.bind, **(defaults | options)) as operator:
        yield operator
