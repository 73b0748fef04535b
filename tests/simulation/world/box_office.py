"""The `Machine` of a scenario with `Scenario.machine`. Its model is `ReferenceOffice`."""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import Annotated, Final

from mosaik import Machine, Rejected, Retired, Since, Table, command, query
from mosaik.machines import ApplyContext
from tests.simulation.checks import MonitoredNode
from tests.simulation.checks.reference_office import (
    ARCHIVE_KEYS,
    MIGRATED_ROWS,
    RECENT_SALES,
    Action,
    Contents,
    Run,
    action_of,
)
from tests.simulation.world.context import RunContext
from tests.simulation.world.loop import VirtualLoop

__all__ = ["VERSIONS", "BoxOffice"]

# In virtual seconds. The election timeout is 0.7 to 1, and the time limit 0.175.
_SPIN_SECONDS: Final = 0.2
_SLEEP_SECONDS: Final = 1.2
#: The fraction of migrations that raise, once the cluster has had a sale.
_MIGRATION_FAILURE_RATE: Final = 0.15


@dataclass
class _Seat:
    token: int = 0
    sales: int = field(init=False)

    def __post_init__(self) -> None:
        self.sales = 0  # Decoding a row must not run this again.


class BoxOffice(Machine, name="box office"):
    """Sells seats under random tokens. Each process has its own ``price``, as if its code differed."""

    seats: OrderedDict[int, _Seat] = OrderedDict()
    recent: deque[int] = deque(maxlen=RECENT_SALES)
    archive: Table[int, int] = Table()
    takings: int = 0

    def __init__(self, price: int = 0) -> None:
        self._price = price

    @command
    def serve(self, request: int, seat: int, action: Action, later: Action | None) -> int:
        """Return a new token. A sale also starts a timer for the action ``later``."""
        run, node = _process()
        token = run.entropy.getrandbits(31)
        run.office(node.cluster_id).runs[self.context.cursor] = self._describe_run(token)
        action = action_of(action, token, is_timer=request == 0)
        if action is Action.REFUND:
            self.seats.pop(seat, None)
            self.cancel(str(seat))
        elif action is not Action.LOOK:
            self._sell(seat, token, later)
        match action:
            case Action.REJECT:
                raise Rejected(f"token {token}")
            case Action.RAISE:
                raise ZeroDivisionError(f"token {token}")
            case Action.DONATE:
                self._donate()
            case Action.SPIN:
                run.block(_SPIN_SECONDS, uses_cpu=True)
            case Action.SLEEP:
                run.block(_SLEEP_SECONDS, uses_cpu=False)
            case _:
                pass
        return token

    def _sell(self, seat: int, token: int, later: Action | None) -> None:
        self.seats.setdefault(seat, _Seat()).token = token
        self.seats[seat].sales += 1
        self.seats.move_to_end(seat)
        self.recent.append(token)
        self.takings += self._price
        self.emit("", token)
        if later is not None:
            delay = (1 + token % 500) / 1000
            self.schedule(BoxOffice.serve(0, seat, later, None), after=delay, key=str(seat))

    def _donate(self) -> None:
        """Do nothing, as this version has no donations."""

    @query
    def contents(self) -> Contents:
        seats = tuple((number, seat.token, seat.sales) for number, seat in self.seats.items())
        archive = tuple(self.archive.items())
        return Contents(
            seats,
            tuple(self.recent),
            archive,
            self.takings,
            self.event_revision,
            getattr(self, "donations", 0),
        )

    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        self.migrate(1)

    def migrate(self, version: int) -> None:
        run, node = _process()
        token = run.entropy.getrandbits(31)
        hooks = run.office(node.cluster_id).hooks
        hooks[self.context.cursor.term, version] = self._describe_run(token)
        for offset in range(MIGRATED_ROWS):
            self.archive[(token + offset) % ARCHIVE_KEYS] = token
        self.emit("", token)
        if self.takings and run.entropy.random() < _MIGRATION_FAILURE_RATE:
            run.ledger.counts["migrations failed"] += 1
            raise ZeroDivisionError(f"token {token}")

    def _describe_run(self, token: int) -> Run:
        context = self.context
        seen = self.contents(), context.time_ms, context.version, context.caller or ""
        return Run(token, self._price, self.version, *seen)


class _SecondOffice(BoxOffice, version=2):
    donations: Annotated[int, Since(2)] = 0

    def _donate(self) -> None:
        self.donations += 1  # Careless: it does not check the version in force.


class _ThirdOffice(_SecondOffice, version=3):
    donations: Annotated[int, Since(2), Retired(3)] = 0


VERSIONS: Final = {1: BoxOffice, 2: _SecondOffice, 3: _ThirdOffice}


def _process() -> tuple[RunContext, MonitoredNode]:
    """Return the run and the executing node. A `Machine` may not keep such objects as attributes."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    return loop.owner._context, loop.owner
