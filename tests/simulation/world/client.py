"""A simulated process that runs a `mosaik.Client` and holds no replica."""

from collections.abc import Callable, Coroutine
from typing import Any, Final

from mosaik.client import Client
from mosaik.coordination import lease
from mosaik.machines import StateMachine
from mosaik.machines.key_value import KeyValue
from mosaik.primitives.peer import SecretKey
from tests.simulation.checks.key_value import HISTORY_EVENTS
from tests.simulation.checks.release import Release
from tests.simulation.world.box_office import office_of
from tests.simulation.world.context import RunContext
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.machine import RecordingMap, VersionedMap
from tests.simulation.world.network import BALANCERS, SimTransport
from tests.simulation.world.node import GROUP_KEY, NETWORK_ID
from tests.simulation.world.patches import EPOCH_MS
from tests.simulation.world.witness_files import SimWitnessFiles

__all__ = ["SimClient"]

#: The timeout of each call, in virtual seconds. Some outages are longer.
_TIMEOUT: Final = 4.0

_Application = Callable[["SimClient", Client[Any, Any, Any]], Coroutine[Any, Any, None]]


class SimClient:
    """A client's process, running or not. It keeps nothing but its identity through a crash.

    Args:
        application: Runs in each process, with a new `Client`.

    Attributes:
        loop: The event loop of the process, or None while it is down.
        release: Its code, in a scenario with `Scenario.machine` or `Scenario.upgrades`.
        witness_files: The files of the member on its host, if it is a worker.
    """

    def __init__(self, context: RunContext, name: str, application: _Application) -> None:
        self._secret: Final = SecretKey.from_bytes(context.rng.randbytes(32))
        self.name: Final = name
        self.peer: Final = bytes(self._secret.peer)
        self.loop: VirtualLoop | None = None
        self.release = Release()
        self.witness_files: SimWitnessFiles | None = None
        self._context: Final = context
        self._application: Final = application
        self._running: tuple[SimTransport, Client[Any, Any, Any]] | None = None

    def start(self) -> None:
        """Start the process, unless it is already running."""
        if self.loop is not None:
            return
        context = self._context
        context.trace(f"{self.name} starts")
        loop = self.loop = VirtualLoop(  # type: ignore[abstract]  # it has no sockets or subprocesses
            context.scheduler, self, on_error=context.report_error
        )
        loop.wall_offset_ms = EPOCH_MS
        transport = SimTransport(context.network, loop, self._secret.peer)
        rng = context.rng
        has_shared_name = rng.random() < 0.5
        client = Client[Any, Any, Any](
            NETWORK_ID,
            bootstrap=[rng.choice(BALANCERS)]
            if has_shared_name
            else rng.sample(context.addresses, 2),
            key=GROUP_KEY,
            machine=self._create_machine(),
            node_name=self.name,
            timeout=_TIMEOUT,
            identity=self._secret,
            transport=lambda _secret, _network: transport,
        )
        client._witness_files = self.witness_files  # pyright: ignore[reportPrivateUsage]  # `mosaik node` passes them on
        self._running = (transport, client)
        loop.call_soon(lambda: loop.create_task(self._main(client)))

    def _create_machine(self) -> StateMachine[Any, Any, Any]:
        scenario = self._context.scenario
        if scenario.machine:
            return office_of(self.release)()
        if scenario.coordination:
            return KeyValue(history_events=HISTORY_EVENTS)
        if scenario.upgrades:
            return VersionedMap(self.release.version, lambda: None, lambda: None)
        return RecordingMap(lambda: None, lambda: None)

    async def _main(self, client: Client[Any, Any, Any]) -> None:
        try:
            await self._application(self, client)
        except Exception as error:  # reported as a violation
            if self._running is not None and self._running[1] is client:
                self._context.report_error(error, f"{self.name} failed")

    def crash(self, *, power_loss: bool = False) -> None:
        """Kill the process, unless it is down. After a power loss, members see no connection close."""
        if self.loop is None or self._running is None:
            return
        self._context.trace(f"{self.name} crashes")
        loop, (transport, client) = self.loop, self._running
        self.loop = self._running = None
        transport.crash(power_loss=power_loss)
        loop.kill()
        # These tasks never finish, and the global set would keep the whole run in memory.
        cleanups = lease._cleanups  # pyright: ignore[reportPrivateUsage]
        cleanups -= {task for task in cleanups if task.get_loop() is loop}
        client._is_closed = True  # pyright: ignore[reportPrivateUsage]  # avoids the warning about an unclosed client
