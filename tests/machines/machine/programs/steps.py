"""Random programs of ordinary Python, and the machine and the plain model that both run them.

A program is a list. An item is a statement from `STEPS`, or `[how, program]` for a call from `CALLS`.
To cover another way of writing a command, add a `Step`. If it needs an attribute, declare that in `Ledger`.
"""

import copy
import pickle
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import lru_cache
from inspect import get_annotations
from random import Random
from typing import Any, Final, NamedTuple

from mosaik import Machine, Rejected, Table, command, query
from mosaik.machines import register_type

Program = list[Any]


@dataclass
class Account:
    cents: int = 0
    notes: list[int] = field(default_factory=list[int])
    limits: dict[int, int] = field(default_factory=dict[int, int])


class Gauge:
    """A registered type that is mutable, although it has a hash."""

    def __init__(self, level: int) -> None:
        self.level = level

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Gauge) and self.level == other.level

    def __hash__(self) -> int:
        return hash(self.level)

    def __repr__(self) -> str:
        return f"Gauge({self.level})"


register_type(Gauge, encode=lambda it: b"%d" % it.level, decode=lambda data: Gauge(int(data)))


class Step(NamedTuple):
    """A statement, in which `{k}` is a key and `{n}` a number. `held` is an `Account`, and `seen` the result.

    If it has a `refusal`, a command that contains it may fail with that text instead of doing as the model.
    """

    source: str
    refusal: str = ""


_IN_TWO_ROWS: Final = "one object is in both"
_NOT_UNDONE: Final = "cannot be undone"
_BY_THREAD: Final = "another thread"
_OUTSIDE_ROWS: Final = ".serial "

STEPS: Final = (
    # Rows and the objects in them
    Step("self.total += {n}"),
    Step("self.accounts[{k}] = Account({n})"),
    Step("self.accounts.setdefault({k}, Account()).notes.append({n})"),
    Step("self.accounts[{k}].cents += {n}"),
    Step("self.accounts.pop({k}, None)"),
    Step("for each in self.accounts.values(): each.cents += 1"),
    Step("self.accounts.clear(); self.accounts[{k}] = Account({n})"),
    Step("self.accounts, self.closed = self.closed, self.accounts"),
    Step("self.closed = {{{k}: Account({n})}}"),
    Step("self.journal.append(Account({n})); del self.journal[:-3]"),
    Step("self.journal = self.journal[::-1]"),
    Step("self.queue.append([{n}])"),
    Step("self.queue.rotate({k}); self.queue[0].append({n})"),
    Step("del self.queue[len(self.queue) // 2]"),
    Step("self.tags ^= {{{k}}}"),
    Step("self.tags = {{{k}, {n}}}"),
    Step("self.index[{k}] = [{n}]"),
    Step("self.index.pop({k}, None)"),
    Step("seen.append(str(self.index.delete_range(start={k}, limit=2)))"),
    Step("self.recent[{k}] = {n}; self.recent.move_to_end({k}, last={n} % 2)"),
    Step("self.groups[{k}].append({n})"),
    Step("self.counts.update([{k}, {k}])"),
    # Events and timers
    Step("self.emit('{k}', {n})"),
    Step("self.schedule(Ledger.run([]), after=1e6, key='{k}')"),
    Step("self.cancel('{k}')"),
    # Aliases
    Step("held = self.accounts.setdefault({k}, Account())"),
    Step("held = self.journal[-1]"),
    Step("held = self.accounts.pop({k}, held)"),
    Step("held.cents += {n}; held.notes.append({n})"),
    Step("held.limits[{k}] = {n}; held.limits.pop({n} % 4, None)"),
    Step("held.notes = [{n}]"),
    Step("self.closed[{k}] = held", _IN_TWO_ROWS),
    Step("view = self.accounts"),
    Step("view[{k}] = Account({n})"),
    Step("seen.append(repr(held) + repr(view))"),
    # Queries, defaults and copies of the machine
    Step("seen.append(self.describe())"),
    Step("self.keep(); self.queue[-1].append({n})"),
    Step("seen.append(copy.deepcopy(self).describe())"),
    Step("seen.append(pickle.loads(pickle.dumps(self)).describe())"),
    Step("other = copy.deepcopy(self); other.accounts.clear(); other.journal.clear()"),
    Step(
        "other = copy.copy(self); other.total = {n}; other.tags.add({n}); other.journal.reverse()"
    ),
    # Registered types
    Step("self.gauges[{k}] = Gauge({n})"),
    Step("self.gauge.level += {n}", _NOT_UNDONE),
    Step("for each in self.gauges.values(): each.level += 1", _NOT_UNDONE),
    # State outside the rows
    Step("self.serial += 1", _OUTSIDE_ROWS),
    Step("vars(self)['serial'] = {n}", _OUTSIDE_ROWS),
    # Threads
    Step("on_thread(lambda: self.tags.add({n}))", _BY_THREAD),
    Step(
        "on_thread(lambda: [setattr(it, 'cents', -{n}) for it in self.closed.values()])", _BY_THREAD
    ),
)
#: The ways to call a program, and whether the caller catches its error.
CALLS: Final = {"call": False, "try": True, "try through super": True, "try in a loop": True}
_ENDINGS: Final = ("raise Rejected(self.total, held)", "raise KeyError({n})")
_ERRORS: Final = (Rejected, LookupError)


def generate(rng: Random, refusals: set[str], depth: int = 0) -> Program:
    """Return a program, and add the refusals of its steps to the set."""
    program: Program = []
    for _ in range(rng.randint(1, 7 - depth)):
        if depth < 3 and rng.random() < 0.3:
            program.append([rng.choice([*CALLS]), generate(rng, refusals, depth + 1)])
            continue
        step = rng.choice(STEPS)
        # It depends on what the command has written before, which another thread cannot see.
        if step.refusal == _BY_THREAD and (depth or program):
            continue
        # It is always refused, so at any position it would spoil too many programs.
        if step.refusal == _OUTSIDE_ROWS and (depth or program):
            continue
        refusals.add(step.refusal)
        program.append(step.source.format(k=rng.randrange(4), n=rng.randrange(1, 10_000)))
    if rng.random() < (0.5 if depth else 0.05):
        program.append(rng.choice(_ENDINGS).format(n=rng.randrange(100)))
    return program


def on_thread(work: Callable[[], object]) -> None:
    """Run a function in a pool, and ignore its error."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(work)


@lru_cache(maxsize=256)
def _compiled(source: str) -> Any:
    return compile(source, source, "exec")


def _interpret(self: Any, program: Program, held: Account | None) -> list[str]:
    seen: list[str] = []
    names: dict[str, Any] = {"copy": copy, "pickle": pickle, **globals()}
    names |= {"self": self, "seen": seen, "held": held or Account(), "view": {}}
    for item in program:
        if isinstance(item, str):
            exec(_compiled(item), names)
            continue
        how, inner = item
        call = self.run_inherited if how == "try through super" else self.run
        for key in _rounds(self, how):
            try:
                seen += [key, *call(inner, names["held"])]
            except _ERRORS as error:
                if not CALLS[how]:
                    raise
                seen += [key, describe_error(error)]
            else:
                break  # It may have resized what the loop iterates.
    return seen


def _rounds(self: Any, how: str) -> Iterator[str]:
    return map(str, self.accounts) if how == "try in a loop" else iter([how])


def describe_error(error: Exception) -> str:
    return repr(error.args) if isinstance(error, Rejected) else type(error).__name__


def _describe(self: Any) -> str:
    state = {name: getattr(self, name) for name in get_annotations(Ledger)}
    state |= {"tags": sorted(self.tags), "events": self.event_revision, "serial": self.serial}
    return repr(state)


class Ledger(Machine, name="ledger"):
    total: int = 0
    accounts: dict[int, Account] = {0: Account(1), 1: Account(2)}
    closed: dict[int, Account] = {}
    journal: list[Account] = [Account(3)]
    queue: deque[list[int]] = deque([[4]], maxlen=4)
    tags: set[int] = set()
    index: Table[int, list[int]] = Table()
    recent: OrderedDict[int, int] = OrderedDict()
    groups: defaultdict[int, list[int]] = defaultdict(list)
    counts: Counter[int] = Counter()
    gauge: Gauge = Gauge(0)
    gauges: dict[int, Gauge] = {}
    serial = 0  # a setting

    @command
    def run(self, program: Program, held: Account | None = None) -> list[str]:
        return _interpret(self, program, held)

    @command
    def keep(self, items: list[int] = []) -> None:  # noqa: B006 - no two calls may share it
        self.queue.append(items)

    @query
    def describe(self) -> str:
        return _describe(self)

    @query
    def first_gauge(self) -> Gauge:
        return next(iter(self.gauges.values()), self.gauge)


class Branch(Ledger):
    @command
    def run_inherited(self, program: Program, held: Account) -> list[str]:
        self.total += 1
        return super().run(program, held)


class Model:
    """`Branch` in plain Python. Each call is first tried on a copy, so one that raises touches nothing."""

    def __init__(self) -> None:
        for name in get_annotations(Ledger):
            setattr(self, name, copy.deepcopy(_DEFAULTS[name]))
        self.event_revision = self.serial = 0
        self.timers: set[str] = set()

    def run(self, program: Program, held: Account | None = None) -> list[str]:
        trial, its_held = copy.deepcopy((self, held))
        _interpret(trial, program, its_held)
        return _interpret(self, program, held)

    def run_inherited(self, program: Program, held: Account) -> list[str]:
        return self.run(["self.total += 1", *program], held)

    def keep(self) -> None:
        vars(self)["queue"].append([])

    def describe(self) -> str:
        return _describe(self)

    def emit(self, key: str, value: object) -> None:
        self.event_revision += 1

    def schedule(self, command: object, *, after: float, key: str) -> None:
        self.timers.add(key)

    def cancel(self, key: str) -> None:
        self.timers.discard(key)


_DEFAULTS: Final = {name: copy.deepcopy(getattr(Ledger, name)) for name in get_annotations(Ledger)}
