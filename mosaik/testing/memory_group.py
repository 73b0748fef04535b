"""A real group of one member, for tests of the code that calls a group."""

from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from typing import TYPE_CHECKING, Final

from mosaik.config import Config
from mosaik.groups import ConsensusConfig, Group, GroupKey
from mosaik.network import Network
from mosaik.state_machine.protocol.state_machine import StateMachine

if TYPE_CHECKING:
    from mosaik import blocking


_ALONE: Final = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0, election_timeout_jitter=0)


class MemoryGroup[C, Q, R]:
    """A context manager that gives a new group of one member, in memory and online.

    `async with` gives a `mosaik.Group`, and `with` a `mosaik.blocking.Group`. Either can stand in for
    a client. Timers and tasks really run. The configuration file and the `MOSAIK_` settings of the
    environment are ignored, so a test cannot reach real data.

    Args:
        machine: The machine's class, a function that returns a machine, or a machine that has not joined.
    """

    def __init__(
        self, machine: Callable[[], StateMachine[C, Q, R]] | StateMachine[C, Q, R]
    ) -> None:
        self._machine = machine
        self._async_exit = AsyncExitStack()
        self._exit = ExitStack()

    async def __aenter__(self) -> Group[C, Q, R]:
        async with AsyncExitStack() as undo:
            network = await undo.enter_async_context(Network("test", config=Config()))
            group = await undo.enter_async_context(await self._join(network))
            self._async_exit = undo.pop_all()
        return group

    async def __aexit__(self, *_: object) -> None:
        await self._async_exit.aclose()

    def __enter__(self) -> "blocking.Group[C, Q, R]":
        from mosaik import blocking

        with ExitStack() as undo:
            network = undo.enter_context(blocking.Network("test", config=Config()))
            group = undo.enter_context(blocking.Group(network.run(self._join)))
            self._exit = undo.pop_all()
        return group

    def __exit__(self, *_: object) -> None:
        self._exit.close()

    async def _join(self, network: Network) -> Group[C, Q, R]:
        machine = self._machine() if callable(self._machine) else self._machine
        builder = network.groups().with_key(GroupKey.generate()).with_consensus_config(_ALONE)
        group = builder.with_state_machine(machine).with_log_storage("memory").join()
        await group.when().online()
        return group
