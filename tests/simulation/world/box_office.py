"""The `Machine` of a scenario with `Scenario.machine`, in each release. Its model is `ReferenceOffice`."""

# Annotations are evaluated at once, because those of a release name its own classes.
import asyncio
from collections import OrderedDict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from functools import cache
from typing import Annotated, Any, ClassVar, Final

from mosaik import IndexOf, Machine, Rejected, Retired, Since, Table, TaskRun, command, query, task
from mosaik.errors import CodecError
from mosaik.machines import ApplyContext, Command
from tests.simulation.checks import MonitoredNode
from tests.simulation.checks.reference_office import (
    ADDED_VALUES,
    ARCHIVE_KEYS,
    MIGRATED_ROWS,
    RECENT_SALES,
    Action,
    Call,
    Contents,
    Run,
    Seat,
    action_of,
    aisle_of,
)
from tests.simulation.checks.reference_tasks import NO_RECEIPT, is_delivered, is_faulty
from tests.simulation.checks.release import Addition, Release
from tests.simulation.world.context import RunContext
from tests.simulation.world.loop import VirtualLoop

__all__ = ["BoxOffice", "office_of"]

# In virtual seconds. The election timeout is 0.7 to 1, and the time limit 0.175.
_SPIN_SECONDS: Final = 0.2
_SLEEP_SECONDS: Final = 1.2
#: The fraction of migrations that raise, once the cluster has had a sale.
_MIGRATION_FAILURE_RATE: Final = 0.15
#: Each run of a task draws one of these durations. The last exceeds its timeout.
_DELIVERY_SECONDS: Final = (0.0, 0.0, 0.05, 0.3, 0.3, 0.8, 0.8, 2.0)
_DELIVERY_FAILURE_RATE: Final = 0.15


def _give_up(error: str, sale: int) -> Command[None]:
    return BoxOffice.confirm(sale, NO_RECEIPT)


@task(attempts=2, timeout=1.0, backoff=0.1, concurrency=3, on_failure=_give_up)
async def deliver(task_run: TaskRun, sale: int) -> Command[None]:
    run, node = _process()
    model = run.office(node.cluster_id)
    with run.checking():
        model.catch_up()
        model.tasks.on_run(sale, task_run.id, task_run.attempt)
    await asyncio.sleep(run.entropy.choice(_DELIVERY_SECONDS))  # virtual time
    if run.entropy.random() < _DELIVERY_FAILURE_RATE:
        raise ConnectionError(f"token {sale}")
    return BoxOffice.confirm(sale, run.entropy.getrandbits(31))


class BoxOffice(Machine, tasks=[deliver]):
    """What all releases share; see `office_of`.

    It sells seats under random tokens. Each process has its own ``price``, as if its code differed.
    """

    release: ClassVar[Release]
    seat_class: ClassVar[Any]

    seats: OrderedDict[int, Any] = OrderedDict()
    recent: deque[int] = deque(maxlen=RECENT_SALES)
    archive: Table[int, int] = Table()
    takings: int = 0
    receipts: int = 0

    def __init__(self, price: int = 0) -> None:
        self._price = price

    @classmethod
    def command_for(cls, call: Call) -> Any:
        """Return this release's command for a call, whose additions it must have."""
        method = getattr(cls, "resell" if call.is_resale else "serve")
        tip = {} if call.tip is None else {"tip": call.tip}
        return method(call.request, call.seat, call.action, call.later, **tip)

    def _serve(self, call: Call) -> int:
        """Return a new token. A sale also starts a timer for the action ``later``."""
        run, node = _process()
        run.charge_command()
        token = run.entropy.getrandbits(31)
        run.office(node.cluster_id).runs[self.context.cursor] = self._describe_run(token, call.tip)
        action = action_of(call.action, token, is_timer=call.request == 0)
        if action is Action.REFUND:
            if call.seat in self.seats:
                del self.seats[call.seat]  # Unlike `pop`, this does not read the row.
            self.cancel(str(call.seat))
        elif action is not Action.LOOK:
            self._sell(call, token)
        additions = self.release.additions
        office: Any = self  # Only some releases have the added state.
        match action:
            case Action.REJECT:
                raise Rejected(f"token {token}")
            case Action.RAISE:
                raise ZeroDivisionError(f"token {token}")
            case Action.DONATE if self.version > 1:
                office.donations += 1  # Careless: it does not check the version in force.
            case Action.NUMBER if Addition.FIELD in additions:
                self.seats[call.seat].row = token % ADDED_VALUES
            case Action.WAIT if Addition.ATTRIBUTE in additions:
                office.waiting = token % ADDED_VALUES
            case Action.BOX if Addition.MEMBER in additions:
                seat = self.seats[call.seat]
                seat.kind = seat.kind.__class__.BOX
            case Action.SPIN:
                run.block(_SPIN_SECONDS, uses_cpu=True)
            case Action.SLEEP:
                run.block(_SLEEP_SECONDS, uses_cpu=False)
            case _:
                pass
        return token

    def _sell(self, call: Call, token: int) -> None:
        seat = call.seat
        self.seats.setdefault(seat, self.seat_class()).token = token
        self.seats[seat].aisle = aisle_of(token)
        self.seats[seat].sales += 1
        self.seats.move_to_end(seat)
        self.recent.append(token)
        self.takings += self._price + (call.tip or 0)
        self.emit("", token)
        if is_delivered(token):
            deliver.using(queue="by post" if seat == 0 else None).enqueue(token)
        if call.later is not None:
            timer = self.command_for(Call(0, seat, call.later, is_resale=call.is_resale))
            self.schedule(timer, after=(1 + token % 500) / 1000, key=str(seat))

    @command
    def confirm(self, sale: int, receipt: int) -> None:
        run, node = _process()
        run.office(node.cluster_id).tasks.confirmations[self.context.cursor] = sale, receipt
        self.receipts += receipt
        if is_faulty(receipt, self.context.cursor):
            raise ZeroDivisionError(f"token {sale}")

    @query
    def contents(self) -> Contents:
        office: Any = self  # An index needs the class of the seats, which each release defines.
        return Contents(
            self._read_seats(),
            tuple(self.recent),
            tuple(self.archive.items()),
            self.takings,
            self.event_revision,
            getattr(self, "donations", 0),
            getattr(self, "waiting", None),
            self.release,
            self.receipts,
            tuple(office.by_token.items()),
        )

    def _read_seats(self) -> tuple[Seat, ...]:
        """Go on after a row that this code cannot read, or every command would fail with it."""
        with suppress(CodecError):
            return tuple(_describe_seat(*each) for each in self.seats.items())
        seats = {number: Seat(number) for number in self.seats}
        for number in seats:
            with suppress(CodecError):
                seats[number] = _describe_seat(number, self.seats[number])
        view: Any = self.seats
        view._elements.access.failure = (
            None  # Catching the error does not save an application's call.
        )
        return tuple(seats.values())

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

    def _describe_run(self, token: int, tip: int | None = None) -> Run:
        context = self.context
        seen = self.contents(), context.time_ms, context.version, context.caller or ""
        return Run(token, self._price, tip, *seen)


@cache
def office_of(code: Release) -> type[BoxOffice]:
    """Return the machine of a release. Version 2 adds ``donations`` with a mark, and version 3 retires it."""
    additions, default = code.additions, code.default

    class Kind(Enum):
        STALLS = "stalls"
        if Addition.MEMBER in additions:
            BOX = "box"

    @dataclass
    class StoredSeat:
        token: int = 0
        aisle: int | None = None
        sales: int = field(init=False)
        kind: Kind = Kind.STALLS
        if Addition.FIELD in additions:
            row: int = default

        def __post_init__(self) -> None:
            self.sales = 0  # Decoding a row must not run this again.

    class Office(BoxOffice, name="box office", version=code.version):
        release: ClassVar[Release] = code
        seat_class: ClassVar[Any] = StoredSeat

        seats: OrderedDict[int, StoredSeat] = OrderedDict()
        by_token: Annotated[
            Table[tuple[int | None, int, int], int], IndexOf("seats", "-aisle", "token")
        ]
        if code.version == 2:
            donations: Annotated[int, Since(2)] = 0  # pyright: ignore[reportRedeclaration]
        elif code.version == 3:
            donations: Annotated[int, Since(2), Retired(3)] = 0  # type: ignore[no-redef]
        if Addition.ATTRIBUTE in additions:
            waiting: int = default

        if Addition.ARGUMENT in additions:

            @command
            def serve(  # pyright: ignore[reportRedeclaration]
                self,
                request: int,
                seat: int,
                action: Action,
                later: Action | None,
                tip: int = default,
            ) -> int:
                return self._serve(Call(request, seat, action, later, tip))

        else:

            @command
            def serve(self, request: int, seat: int, action: Action, later: Action | None) -> int:
                return self._serve(Call(request, seat, action, later))

        if Addition.COMMAND in additions:

            @command
            def resell(self, request: int, seat: int, action: Action, later: Action | None) -> int:
                return self._serve(Call(request, seat, action, later, is_resale=True))

    return Office


def _describe_seat(number: int, seat: Any) -> Seat:
    return Seat(number, seat.token, seat.sales, getattr(seat, "row", None), seat.kind.name == "BOX")


def _process() -> tuple[RunContext, MonitoredNode]:
    """Return the run and the executing node. A `Machine` may not keep such objects as attributes."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    return loop.owner._context, loop.owner
