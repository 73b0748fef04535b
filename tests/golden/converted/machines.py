"""The application whose data was recorded. Its types and signatures must stay as they are."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from enum import Enum, auto
from typing import Annotated, Any, Final
from zoneinfo import ZoneInfo

import msgspec
from pydantic import PositiveInt

import mosaik.machines
from mosaik import (
    ConsensusConfig,
    Digest,
    GroupKey,
    IndexOf,
    Machine,
    Rejected,
    Retired,
    Table,
    TaskRun,
    backfill,
    command,
    query,
    task,
)
from mosaik.machines import ApplyContext, Command, StateMachine, key_value

#: Where the classes were when they were recorded.
_MODULE: Final = "tests.admin.convert.machines"
NETWORK: Final = "recorded"
ALONE: Final = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05, election_timeout=20)
#: The delay of timers and tasks in seconds. None is due while it is recorded.
DELAY: Final = 3600
BERLIN: Final = ZoneInfo("Europe/Berlin")
NIGHT: Final = datetime(2026, 3, 1, 0, 30, tzinfo=BERLIN)
TIMES: Final = {
    "zoned": NIGHT,
    "first 02:30": datetime(2025, 10, 26, 2, 30, tzinfo=BERLIN),
    "second 02:30": datetime(2025, 10, 26, 2, 30, tzinfo=BERLIN, fold=1),
    "skipped 02:30": datetime(2025, 3, 30, 2, 30, tzinfo=BERLIN),
    "offset with seconds": datetime(1850, 1, 1, tzinfo=BERLIN),
    "named offset": datetime(2026, 3, 1, tzinfo=timezone(timedelta(hours=1), "CET")),
    "offset": datetime(2026, 3, 1, tzinfo=timezone(timedelta(hours=-5))),
    "naive and folded": datetime(2025, 10, 26, 2, 30, fold=1),  # noqa: DTZ001
    "UTC": datetime(2026, 3, 1, tzinfo=UTC),
}
#: The text in which 0.12.0 wrote `NIGHT`. Where a `str` is declared, it is an ordinary text.
LOOKALIKE: Final = "2026-03-01T00:30:00.000000000955700{}+01:00".format(
    "".join(f"{byte:03}" for byte in b"0 3600000000 Europe/Berlin")
)


def key_of(group: str) -> GroupKey:
    return GroupKey.from_secret(f"the key of the recorded group {group:>16}")


@dataclass
class Visit:
    """Times in each kind of place that a call has, and texts that only look like one."""

    opens: time
    day: date | datetime
    labelled: datetime | str
    guests: dict[datetime, list[datetime | None]]
    pair: tuple[str, datetime]
    anything: Any
    then: "Visit | None" = None


_LAST_VISIT: Final = Visit(time(9), date(2026, 1, 1), NIGHT, {}, ("", NIGHT), None)
VISIT: Final = Visit(
    opens=time(9, tzinfo=BERLIN),
    day=NIGHT,
    labelled=LOOKALIKE,
    guests={NIGHT: [None, TIMES["second 02:30"]]},
    pair=(LOOKALIKE, NIGHT),
    anything=[LOOKALIKE],
    then=_LAST_VISIT,
)


@dataclass
class Order:
    customer: str
    stamp: str = ""


@dataclass
class Receipt:
    count: int
    at: datetime


@task()
async def remind(run: TaskRun, name: str, at: datetime) -> Command[None]:
    return Shop.note(name, at)


@task(attempts=1)
async def charge(run: TaskRun, name: str, at: datetime) -> Command[None]:
    if not await run.group.query(Shop.has_opened()):
        raise Rejected("the bank is closed")
    return Shop.note(name, at)


@task()
async def deliver(run: TaskRun, name: str, at: datetime) -> Command[None]:
    return Shop.note_if_open(name, at)


class Shop(Machine, name="shop", tasks=[remind, charge, deliver]):
    """Each timer and task notes the time that it got. Those that need an open shop fail until then."""

    orders: dict[int, Order] = {}
    by_customer: Annotated[Table[tuple[str, int], int], IndexOf("orders", "customer")]
    notes: list[tuple[str, str]] = []
    placed: int = 0
    is_open: bool = False

    @command
    def place(self, number: int, at: date | datetime) -> Receipt:
        self.orders[number] = Order(f"customer {number % 3}")
        self.placed += 1
        self.emit("placed", at)
        return Receipt(self.placed, TIMES["second 02:30"])

    @command
    def plan(self, round: str, after: float) -> None:
        for name, at in TIMES.items():
            key = f"{round} timer {name}"
            self.schedule(Shop.note(key, at), after=after, key=key)
            remind.using(after=after).enqueue(f"{round} task {name}", at)
        self.schedule(Shop.visit(f"{round} visit", VISIT), after=after, key=f"{round} visit")
        self.schedule(Shop.note_if_open(f"{round} failed timer", NIGHT), after=0, key=round)
        self.schedule(Shop.note(f"{round} replaced", NIGHT), after=after, key="replaced")
        charge.enqueue(f"{round} failed task", NIGHT)
        deliver.enqueue(f"{round} kept command", NIGHT)
        sequel = Shop.note(f"{round} sequel", NIGHT)
        self.context.start(Shop.stamp(NIGHT), key=f"{round} backfill", then=sequel)

    @backfill(over="orders")
    def stamp(self, key: int, row: Order, at: datetime) -> None:
        self._require_open()
        row.stamp = repr(at)

    @command
    def open(self) -> None:
        self.is_open = True

    @command
    def note(self, name: str, at: datetime) -> None:
        self.notes.append((name, repr(at)))

    @command
    def note_if_open(self, name: str, at: datetime) -> None:
        self._require_open()
        self.note(name, at)

    @command
    def visit(self, name: str, visit: Visit) -> None:
        self.notes.append((name, repr(visit)))

    def _require_open(self) -> None:
        if not self.is_open:
            raise RuntimeError("the shop is closed")

    @query
    def has_opened(self) -> bool:
        return self.is_open

    @query
    def all_notes(self) -> list[tuple[str, str]]:
        return self.notes

    @query
    def indexed(self) -> dict[int, Order]:
        return {number: self.orders[number] for number in self.by_customer.values()}

    @query
    def count(self) -> int:
        return self.placed


def expected_notes() -> list[tuple[str, str]]:
    """Return what a `Shop` notes for the rounds "early" and "late", in sorted order."""
    notes = [("late replaced", repr(NIGHT))]
    for round in "early", "late":
        for name, at in TIMES.items():
            notes += [(f"{round} {kind} {name}", repr(at)) for kind in ("timer", "task")]
        others = "failed timer", "failed task", "kept command", "sequel"
        notes += [(f"{round} {name}", repr(NIGHT)) for name in others]
        notes.append((f"{round} visit", repr(VISIT)))
    return sorted(notes)


@dataclass
class Event:
    """It shares its name with a class of mosaik, so the tags of both have their modules."""

    __module__ = _MODULE
    key: str


@dataclass
class Item:
    """Likewise, but only results have it."""

    __module__ = _MODULE
    key: str


ITEM: Final = key_value.Item("key", b"value", 1, 0, 1, 1)


class Taken(Rejected):
    by: Item | key_value.Item


#: The two releases sort the texts of these times differently.
TWO_TIMES: Final = frozenset((datetime(2026, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"), fold=1), NIGHT))


class Diary(Machine, name="diary", rejections=[Taken]):
    """Its spec has times: the defaults of an added, a retired and a deleted argument."""

    notes: list[str] = []
    events: list[Event | mosaik.machines.Event[str]] = []

    @command
    def keep(self) -> Item | key_value.Item:
        self.events += [Event("own"), mosaik.machines.Event(1, "of mosaik", "")]
        return ITEM

    @command
    def take(self) -> None:
        taken = Taken("it is taken")
        taken.by = ITEM
        raise taken

    @query
    def read(self) -> tuple[list[str], list[Event | mosaik.machines.Event[str]]]:
        return self.notes, self.events

    @command
    def plan(self, after: float) -> None:
        pass

    @command
    def note(
        self,
        retired: Annotated[frozenset[datetime], Retired()] = TWO_TIMES,
        added: frozenset[datetime] = TWO_TIMES,
    ) -> None:
        self.notes += sorted(map(repr, added))


class Kind(Enum):
    SOLD = auto()
    GIFT = auto()


@dataclass
class Sold:
    sku: str
    kind: Kind


class SoldOut(Rejected):
    """Only `sku` is assigned."""

    sku: str
    until: date | None = None


@dataclass(frozen=True)
class Shelf:
    """A key that one field does not affect."""

    number: int
    label: str = field(default="", compare=False)


@dataclass
class Position:
    """The calls have had this class without a tag, and with one more field."""

    __tag__ = "Line"
    sku: str


class Kiosk(Machine, name="kiosk", events=[Sold], rejections=[SoldOut]):
    """Its description has all that the spec of 0.12.0 lacks, and its history a deleted field."""

    shelves: dict[Shelf, int] = {}

    def _sell(self, sku: str, count: int) -> Sold:
        if sku == "sold out":
            rejection = SoldOut("none left")
            rejection.sku = sku
            raise rejection
        self.shelves[Shelf(1, sku)] = self.shelves.get(Shelf(1), 0) + count
        self.emit("sold", sold := Sold(sku, Kind.SOLD))
        return sold

    @query
    def total(self) -> int:
        return self.shelves[Shelf(1)]

    @command
    def sell(self, line: Position, count: PositiveInt, after: float = 0) -> Sold:
        return self._sell(line.sku, count)


class Booking(msgspec.Struct, frozen=True):
    at: datetime
    text: str


class Ledger(StateMachine[Booking, None, list[Booking]]):
    """A plain machine without snapshots. Each call returns all bookings so far."""

    def __init__(self) -> None:
        self.bookings: list[Booking] = []

    @property
    def command_type(self) -> Any:
        return Booking

    @property
    def query_type(self) -> Any:
        return None

    @property
    def result_type(self) -> Any:
        return list[Booking]

    def signature(self) -> Digest:
        return Digest("recorded.Ledger")

    def apply(self, command: Booking, context: ApplyContext) -> list[Booking]:
        self.bookings.append(command)
        return [*self.bookings]

    def query(self, query: None) -> list[Booking]:
        return [*self.bookings]

    def reset(self) -> None:
        self.bookings.clear()


class SecondLedger(Ledger):
    @property
    def version(self) -> int:
        return 2

    def migrate(self, version: int) -> None:
        self.bookings.append(Booking(TIMES["UTC"], "migrated"))
