"""Machines that run under both 0.9.0 and this release."""

from collections import Counter as Tally
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from decimal import Decimal

from mosaik import Machine, command, query
from mosaik.machines import ApplyContext


@dataclass
class Item:
    price: Decimal
    tags: list[str]


class Depot(Machine, name="depot", version=2):
    hooks: list[str] = []
    items: dict[str, Item] = {}
    names: set[str] = set()
    recent: deque[str] = deque(maxlen=2)
    lengths: defaultdict[int, list[str]] = defaultdict(list)
    letters: Tally[str] = Tally()
    ranks: OrderedDict[tuple[str, int], float] = OrderedDict()
    ticks: int = 0

    def migrate(self, version: int) -> None:
        self.hooks.append("migrate")

    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        self.hooks.append("new cluster")

    @command
    def add(self, name: str) -> Item:
        self.items[name] = Item(Decimal("1.50"), [name])
        self.names.add(name)
        self.recent.append(name)
        self.lengths[len(name)].append(name)
        self.letters.update(name)
        self.ranks[name, 1] = 0.5
        self.emit("added", name)
        return self.items[name]

    @command
    def share(self, name: str) -> None:
        self.items["alias"] = self.items[name]

    @command
    def tick(self, every: float) -> None:
        self.ticks += 1
        self.schedule(Depot.tick(every), after=every, key="tick")

    @query
    def describe(self) -> str:
        mappings = self.items, self.lengths, self.letters, self.ranks
        return repr([[*self.names], [*self.recent], [[*each.items()] for each in mappings]])

    @query
    def progress(self) -> tuple[list[str], int]:
        return sorted(self.hooks), self.ticks
