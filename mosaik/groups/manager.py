"""The groups of one node."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from mosaik.errors import ConfigError, JoinConflict, StoragePoisoned
from mosaik.groups._host import HostNode
from mosaik.groups.bonds.acceptor import Acceptor
from mosaik.groups.bonds.dialer import DialLimits
from mosaik.groups.bonds.mesh import Mesh
from mosaik.groups.bonds.wire import PROTOCOL
from mosaik.groups.builder import KeyStage
from mosaik.groups.config import ConsensusConfig, GroupConfig
from mosaik.groups.group import Group
from mosaik.groups.key import GroupKey
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.log.storage_choice import StorageChoice
from mosaik.machines.machine import StateMachine
from mosaik.primitives.ids import Digest
from mosaik.tickets.validator import TicketValidator, has_same_keys
from mosaik.transport.contract import CloseReason

__all__ = ["Groups"]

C = TypeVar("C")
Q = TypeVar("Q")
R = TypeVar("R")


#: Which replica's state a machine is, by its identity; whoever runs holds on to it.
_machines: Final[WeakValueDictionary[int, RunningGroup]] = WeakValueDictionary()


class Groups:
    """Joins groups on a node, and gives each accepted link to the group that it names.

    Get it from ``network.groups()``.

    Args:
        node: where they run.
        auth: judge the tickets that the configuration asks for, in every group.
    """

    def __init__(self, node: HostNode, auth: Sequence[TicketValidator] = ()) -> None:
        self._node = node
        self._auth = tuple(auth)
        self._active: dict[Digest, RunningGroup] = {}
        self._dial_limits = DialLimits()
        self._acceptor = Acceptor(self._find_mesh, self._count_refusal)
        self._closed = False
        node.accept(PROTOCOL, self._acceptor.accept)

    def with_key(self, key: GroupKey) -> KeyStage:
        """Begins to describe a group; see `mosaik.groups.builder`.

        Raises:
            ConfigError: it is not a `GroupKey`, or the configured parameters contradict each other.
        """
        if not isinstance(key, GroupKey):  # pyright: ignore[reportUnnecessaryIsInstance]  # for the untyped
            raise ConfigError(
                "with_key takes a GroupKey: GroupKey.generate(), from_secret(), from_passphrase() or "
                f"from_file(), not {type(key).__name__}"
            )
        configured = ConsensusConfig.from_mapping(self._node.consensus)
        return KeyStage(self, key, configured, self._auth)

    def join(
        self, config: GroupConfig, machine: StateMachine[C, Q, R], storage: StorageChoice
    ) -> Group[C, Q, R]:
        """A handle to a group, which begins to run here if it does not yet. Use the builder.

        Raises:
            ConfigError: the store is durable and the node's identity is not, or the node is closed.
            JoinConflict: the group runs here with another machine, another storage, or other keys of a
                ticket's issuer; or the machine is another group's, or another node's.
        """
        if self._closed:
            raise ConfigError("the network is closed; join groups while it is open")
        storage = storage.resolve(self._node)
        running = self._active.get(config.group_id)
        if running is not None:
            running.release_dropped()
        if running is None or running.has_ended or running.closing:
            _require_unused(machine, running)
            after = running.task if running is not None else None
            running = RunningGroup(
                self._node,
                config,
                machine,
                storage,
                self._dial_limits,
                after,
                self._on_ended,
                self._on_poisoned,
            )
            self._active[config.group_id] = _machines[id(machine)] = running
        else:
            _require_same(running, config, machine, storage)
        return Group(running)

    def validators(self) -> list[TicketValidator]:
        """Returns the ticket validators of all groups that run on this node."""
        return [each for running in self._active.values() for each in running.config.auth]

    def _on_ended(self, running: RunningGroup) -> None:
        if self._active.get(running.config.group_id) is running:
            del self._active[running.config.group_id]

    def _on_poisoned(self, reporter: RunningGroup, error: StoragePoisoned) -> None:
        """All groups of a poisoned store let go of it, or none could open it again."""
        store = reporter.store
        for running in list(self._active.values()):
            if running is not reporter and running.store is store:
                running.release_store(error)

    def _find_mesh(self, group_id: Digest) -> Mesh | None:
        running = self._active.get(group_id)
        return None if running is None or running.has_ended else running.mesh

    def _count_refusal(self, code: CloseReason) -> None:
        """Count a refused link in every group, because it named none of them."""
        for running in self._active.values():
            running.bonds.refused[code.name] += 1

    async def close(self) -> None:
        """Closes every group."""
        self._closed = True
        self._acceptor.close()
        await asyncio.gather(*(running.close() for running in list(self._active.values())))
        await self._acceptor.wait_closed()


def _require_unused(machine: StateMachine[Any, Any, Any], previous: RunningGroup | None) -> None:
    """A machine holds the state of one replica: two would each apply their commands to it.

    Args:
        before: an earlier run of the same group, which ends before the next one begins.

    Raises:
        JoinConflict: it belongs to another replica that runs in this process.
    """
    user = _machines.get(id(machine))
    if user is not None and user is not previous and not user.task.done():
        raise JoinConflict(
            f"this {type(machine).__name__} object is the state of a replica in {user.config} already; give "
            "each replica one of its own"
        )


def _require_same(
    running: RunningGroup,
    config: GroupConfig,
    machine: StateMachine[Any, Any, Any],
    storage: StorageChoice,
) -> None:
    group = running.config.group_id.short
    if type(machine) is not type(running.machine):
        raise JoinConflict(
            f"the group {group} runs here with a {type(running.machine).__name__} and cannot be joined "
            f"with a {type(machine).__name__}, although both have one signature()"
        )
    if not storage.same_as(running.storage):
        raise JoinConflict(
            f"the group {group} runs here on the storage {running.storage} and cannot be joined with "
            f"{storage}; close it first"
        )
    # A key set enters the group's id by its name, so its keys may be others.
    if not all(map(has_same_keys, running.config.auth, config.auth)):
        raise JoinConflict(
            f"the group {group} runs here with other keys for its tickets than it is joined with; exchange "
            "them with replace_keys() at the validator that it runs with, or close the group first"
        )
