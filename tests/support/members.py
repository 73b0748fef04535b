"""The harness for groups in this process. The fixture is ``members``.

::

    async def test_follower_catches_up_after_restart(members: Members) -> None:
        leader, follower, _ = await members.form(3)
        await follower.stop()
        await leader.group.execute(Counter.Increment(1))
        await follower.start()
        assert await follower.group.query(Counter.Value()) == 1

A member is the library's real replica. It runs on a `FakeNode`, which has in-memory links and needs no
discovery, or on a real `Network` if it has the setting ``network``. Whatever still runs at the end of a test
is closed.

Each method takes presets of `Settings`, and then single ones: ``members.start(SERVING, machine=Shop)``.
A feature adds presets and functions over `Member`, and no harness of its own.
"""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, Self, TypedDict, Unpack

from mosaik import Client, ConsensusConfig, Group, GroupKey, Network, Operator, SnapshotPolicy
from mosaik.groups.builder import KeyStage
from mosaik.machines import Counter, StateMachine
from mosaik.primitives.ids import PeerId
from mosaik.transport import MemoryTransport
from tests.support.fakes import FAST, KEY, FakeNode, FakeStore, World, fast

AnyGroup = Group[Any, Any, Any]
AnyMachine = StateMachine[Any, Any, Any]


class Settings(TypedDict, total=False):
    """How a member starts. A later value of a setting replaces the earlier one as a whole."""

    #: The state machine, or a function that returns a new one for each start. The default is `Counter`.
    machine: AnyMachine | Callable[[], AnyMachine]
    #: What ``with_log_storage`` gets, ``"sqlite"`` by default. With None, the node chooses. A class or
    #: function, such as `FakeStore`, is called once for each member, which keeps that store.
    storage: Any
    key: GroupKey
    #: A whole configuration, or changes to one in which a pause of the process causes no election.
    consensus: ConsensusConfig | Mapping[str, Any]
    #: Arguments of `SnapshotPolicy`.
    snapshots: Mapping[str, Any]
    #: The URL of a continuous backup that is shipped at once.
    backup: str | None
    #: Further steps of the builder, such as ``require_ticket``.
    steps: Callable[[KeyStage], KeyStage]
    #: The data directory, or None for a node without one. By default, each member gets its own.
    directory: Path | None
    #: Arguments of a real `Network` to run on. It dials the other members, by TLS on loopback.
    network: Mapping[str, Any]
    #: Gives that network the in-memory links of the `World` instead.
    memory_links: bool
    #: A running node to join on, as for a second group. Stopping the member leaves it running.
    host: FakeNode | Network


#: The cheapest members: no files, stores with hooks for faults, and elections within 0.3 s.
DISKLESS: Final = Settings(storage=FakeStore, directory=None, consensus=FAST)
#: Diskless voters that hold no election unless a test causes one, even on a loaded machine.
STABLE: Final = DISKLESS | Settings(consensus=fast(election_timeout=1.0, max_missed_heartbeats=200))
#: A sole voter for clients to call: a real network in memory, with the library's default timeouts.
SERVING: Final = Settings(
    network={"name": "app"},
    memory_links=True,
    directory=None,
    storage=None,
    consensus=ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0),
)


def _merged(*layers: Settings) -> Settings:
    merged = Settings()
    for layer in layers:
        merged.update(layer)
    return merged


class Member:
    """A node and its replica of one group. Settings that a method gets also hold for later starts.

    Attributes:
        host: The node. `node` and `network` are the same object, with the type of its kind.
        group: The handle of the last start. Close it before the next.
        machine: The state machine of the last start.
        storage: What ``with_log_storage`` got at the last start.
    """

    host: FakeNode | Network
    peer: PeerId
    group: AnyGroup
    machine: Any
    storage: Any

    def __init__(self, members: Members, settings: Settings) -> None:
        self._members = members
        self.settings = settings
        self._open_network: Network | None = None

    @property
    def node(self) -> FakeNode:
        assert isinstance(self.host, FakeNode), "this member runs on a real network"
        return self.host

    @property
    def network(self) -> Network:
        assert isinstance(self.host, Network), "give the member the setting `network`"
        return self.host

    @property
    def directory(self) -> Path:
        directory = self.settings.get("directory")
        assert directory is not None, "this member has no data directory"
        return directory

    @property
    def addresses(self) -> tuple[str, ...]:
        return self.host.transport.addresses

    async def open(self, *presets: Settings, **changes: Unpack[Settings]) -> None:
        """Start the node unless it runs. Do not join the group."""
        self._change(_merged(*presets, changes))
        if "host" in self.settings:
            self.host = self.settings["host"]
        elif "network" not in self.settings:
            self.host = self.settings["host"] = await self._start_fake_node()
        elif self._open_network is None:
            self.host = self._open_network = await self._start_network(self.settings["network"])
        self.peer = self.host.peer

    def join(self, *presets: Settings, **changes: Unpack[Settings]) -> AnyGroup:
        """Join the group on the running node, without waiting for it."""
        settings = self.settings
        self._change(_merged(*presets, changes))
        machine = settings.get("machine", Counter)
        self.machine = machine if isinstance(machine, StateMachine) else machine()
        storage = settings.get("storage", "sqlite")
        self.storage = settings["storage"] = storage() if callable(storage) else storage
        groups = self.host.groups() if isinstance(self.host, Network) else self.host.groups
        builder = groups.with_key(settings.get("key", KEY)).with_consensus_config(self._consensus())
        if "snapshots" in settings:
            builder = builder.with_snapshots(SnapshotPolicy(**settings["snapshots"]))
        if "backup" in settings:
            builder = builder.with_backup(settings["backup"], interval=0.05)
        if "steps" in settings:
            builder = settings["steps"](builder)
        stage = builder.with_state_machine(self.machine)
        self.group = (stage if storage is None else stage.with_log_storage(self.storage)).join()
        return self.group

    async def start(self, *presets: Settings, **changes: Unpack[Settings]) -> AnyGroup:
        """Start the node, join the group, and wait until this member is online."""
        await self.open(*presets, **changes)
        await self.join().when().online()
        return self.group

    async def stop(self) -> None:
        """Close the group gracefully, and the member's own network. For a crash, use ``node.crash()``."""
        if hasattr(self, "group"):
            await self.group.close()
        await self._close_network()

    async def restart(self, *presets: Settings, **changes: Unpack[Settings]) -> AnyGroup:
        await self.stop()
        return await self.start(*presets, **changes)

    def client(self, machine: AnyMachine, **options: Any) -> Client[Any, Any, Any]:
        """Return a client that dials this member first. The caller opens and closes it."""
        return Client(self._network_name(), machine=machine, **self._dial_options() | options)

    def operator(self, **options: Any) -> Operator:
        """Return an operator that dials this member first. The caller opens and closes it."""
        return Operator(self._network_name(), **self._dial_options() | options)

    def _change(self, changes: Settings) -> None:
        """Refuse a change that a running node would ignore, or the test would check the wrong set-up."""
        if hasattr(self, "host") and ("host" in self.settings or self._open_network is not None):
            for name in ("directory", "network", "memory_links"):
                if name in changes and changes.get(name) != self.settings.get(name):
                    raise ValueError(f"this member's node is running, so it would ignore `{name}`")
        self.settings.update(changes)

    async def _start_fake_node(self) -> FakeNode:
        node = await self._members.world.node()
        node.data_dir = self.settings.get("directory")
        if node.data_dir is not None:
            node.data_dir.mkdir(exist_ok=True)
        return node

    async def _start_network(self, arguments: Mapping[str, Any]) -> Network:
        others = [each.addresses[0] for each in self._members if each._open_network is not None]
        defaults: dict[str, Any] = {
            "name": "test",
            "data_dir": self.settings.get("directory"),
            "bootstrap": others or None,
            "transport": self._members.world.hub.bind
            if self.settings.get("memory_links")
            else None,
        }
        network = Network(**{**defaults, **arguments})
        await network.start()
        return network

    async def _close_network(self) -> None:
        network, self._open_network = self._open_network, None
        if network is not None:
            await network.close()

    def _consensus(self) -> ConsensusConfig:
        given, voters = self.settings.get("consensus", {}), self._members.voters
        if not isinstance(given, ConsensusConfig):
            timeouts = {"election_timeout": 1.0 if voters > 1 else 0.15, "forward_timeout": 20}
            return fast(**{"bootstrap_expect": voters, **timeouts, **given})
        if voters > 1 and given.bootstrap_expect is None:
            return given._replace(bootstrap_expect=voters)
        return given

    def _network_name(self) -> Any:
        return self.host.name if isinstance(self.host, Network) else self.host.network_id

    def _dial_options(self) -> dict[str, Any]:
        is_in_memory = isinstance(self.host.transport, MemoryTransport)
        return {
            "bootstrap": self.addresses,
            "key": self.settings.get("key", KEY),
            "transport": self._members.world.hub.bind if is_in_memory else None,
        }


class Members(list[Member]):
    """The members of a test, in the order in which they were added.

    Where the fixture does not reach, as under `asyncio.run`, use ``async with Members(directory)``.

    Attributes:
        defaults: The settings of every member that is added from now on. A fixture may set those of a module.
        voters: The ``bootstrap_expect`` of members whose settings name none.
    """

    def __init__(self, root: Path, *presets: Settings, **defaults: Unpack[Settings]) -> None:
        super().__init__()
        self.world = World()
        self.defaults = _merged(*presets, defaults)
        self.voters = 1
        self._directory = root

    @property
    def groups(self) -> list[AnyGroup]:
        return [member.group for member in self]

    async def add(self, *presets: Settings, **settings: Unpack[Settings]) -> Member:
        """Add a member and start its node. It does not join the group yet."""
        member = Member(
            self, {"directory": self._directory / f"member-{len(self)}", **self.defaults}
        )
        self.append(member)
        await member.open(*presets, **settings)
        return member

    async def join(self, *presets: Settings, **settings: Unpack[Settings]) -> Member:
        """Add a member that joins the group, without waiting for it."""
        member = await self.add(*presets, **settings)
        member.join()
        return member

    async def start(self, *presets: Settings, **settings: Unpack[Settings]) -> Member:
        """Add a member, and wait until it is online. The first one bootstraps a group of its own."""
        member = await self.add(*presets, **settings)
        await member.start()
        return member

    async def form(
        self, voters: int, *presets: Settings, **defaults: Unpack[Settings]
    ) -> list[Member]:
        """Bootstrap the group, and return its members with the leader first.

        The settings also hold for members that are added later. For voters that differ, `add` those first.
        """
        self.voters = voters
        self.defaults.update(_merged(*presets, defaults))
        while len(self) < voters:
            await self.add()
        for member in self:
            member.join()
        await asyncio.gather(*(group.when().online() for group in self.groups))
        return await self.leader_first()

    async def leader_first(self) -> list[Member]:
        """Wait until the first member knows a leader. Return the members with that one first."""
        leader = await self[0].group.when().leader_elected()
        return sorted(self, key=lambda member: member.peer != leader)

    async def stop(self) -> None:
        """Stop all members at once."""
        await asyncio.gather(*(member.stop() for member in self))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(member._close_network() for member in self))
        await self.world.close()
