"""A random machine gets random commands, and must agree with plain calls on real objects.

It is restored from its own snapshot after every command. Objects are shared only within an attribute in one
row. An example is a function of its seed.
"""

# These values may be of any class, so `isinstance` narrows them to containers of unknown items.
# pyright: reportUnknownArgumentType=false, reportUnknownLambdaType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

import types
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import cache
from random import Random
from typing import Any, Final
from unittest.mock import patch
from uuid import UUID
from zoneinfo import ZoneInfo

from mosaik import Machine, command
from mosaik.machines import ApplyContext
from mosaik.primitives.position import Cursor
from mosaik.state_machine.values import stream
from tests.state_machine.values import everyday
from tests.state_machine.values.everyday import MUTABLE_RECORDS, Declared, describe

COMMANDS: Final = 16
_CONTEXT: Final = ApplyContext(Cursor(1, 1), 0, bytes(32))
_BERLIN: Final = ZoneInfo("Europe/Berlin")

_IMMUTABLE: Final[tuple[Any, ...]] = (
    *(None, True, 0, 1, 1.0, -0.0, 2**64, -(10**30), "", "é", "\udc80", b"\0"),
    *(Decimal("1.10"), Decimal("-0"), UUID(int=7), date(1, 1, 1), timedelta(-1, 5, 7)),
    datetime(2026, 10, 25, 2, 30, tzinfo=_BERLIN, fold=1),
    datetime(2026, 3, 28, 12, tzinfo=_BERLIN),
    datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=-3), "local")),
    datetime(2026, 1, 1, tzinfo=UTC).replace(tzinfo=None),
    time(1, 2, 3, 4, tzinfo=UTC),
    everyday.Stamp.model_validate({"at": "2026-01-01T00:00:00+02:00"}),
    *(everyday.Price(3), everyday.Serial(1), everyday.Point("x"), (1, ("a",)), frozenset("ab")),
    *(everyday.Plan.FREE, everyday.Plan.PAID, everyday.Access(3), everyday.Access(0)),
    everyday.Span(1, 2),
)
_MUTABLE: Final[tuple[Callable[[Any], Any], ...]] = (
    lambda it: [it],
    lambda it: (it, 1),
    everyday.Point,
    lambda it: {"b": it, "a": 1},
    lambda it: OrderedDict(b=it, a=1),
    lambda it: defaultdict[str, Any](list, a=it),
    lambda it: deque([it], maxlen=3),
    lambda _: Counter("bab"),
    lambda _: {1, "a"},
    lambda _: bytearray(b"a"),
    *(lambda it, cls=cls: cls(content=it) for cls in MUTABLE_RECORDS),
)
_Item = Declared | list[Any]
#: The annotation and the default of each kind of attribute. The flat ones come last.
_ATTRIBUTES: Final[tuple[tuple[Any, Any], ...]] = (
    (dict[Any, _Item], {}),
    (dict[Any, _Item], OrderedDict()),
    (OrderedDict[Any, _Item], OrderedDict()),
    (defaultdict[Any, _Item], defaultdict[Any, Any](lambda: [0])),
    (list[_Item], [[]]),
    (deque[_Item], deque(maxlen=4)),
    (Any, everyday.Stock(None)),
    (dict[str, int], OrderedDict()),
    (Counter[str], Counter()),
    (set[str], set[str]()),
)
_DEQUE: Final = 5
_FLAT: Final = 7


def _value(random: Random, depth: int = 2) -> Any:
    if not depth or random.random() < 0.2:
        return random.choice(_IMMUTABLE)
    return random.choice(_MUTABLE)(_value(random, depth - 1))


def _child(random: Random, value: Any) -> Any:
    """Return a random part of a value, by one of the routes that lead there, or None."""
    anything = value
    if isinstance(value, dict) and anything:
        key = random.choice([*anything])
        routes: list[Callable[[], Any]] = [
            lambda: anything[key],
            lambda: anything.get(key),
            lambda: anything.setdefault(key, None),
            lambda: dict(anything.items())[key],
            lambda: next(iter(anything.values())),
            lambda: anything.copy()[key],
        ]
        return random.choice(routes[: random.choice((3, 3, 6))])()
    if isinstance(value, list | tuple | deque) and anything:
        return random.choice(anything)
    return getattr(anything, random.choice(("content", "notes")), None)


def _modify(random: Random, target: Any, item: Any) -> Any:
    """Change a value in place, which may store `item` in it. Return what was removed, if anything."""
    anything, removes = target, random.random() < 0.2
    if isinstance(target, Counter | set):
        anything.update([random.choice("abcd")])
    elif isinstance(target, OrderedDict) and anything and random.random() < 0.4:
        anything.move_to_end(random.choice([*anything]), last=removes)
    elif isinstance(target, dict):
        if removes and anything:
            return anything.popitem()[1]
        anything[random.choice(_IMMUTABLE)] = item
    elif isinstance(target, list | deque):
        return anything.pop() if removes and anything else anything.append(item)
    elif isinstance(target, bytearray):
        target.append(1)
    elif isinstance(target, MUTABLE_RECORDS):
        anything.used += 1
        setattr(anything, "later" if isinstance(target, everyday.Node) else "content", item)
    return None


class _Base(Machine, name="generated"):
    #: Its annotation declares the classes.
    declared: Declared = None

    def reach(self, random: Random, kinds: list[int]) -> Any:
        value = getattr(self, f"a{random.choice(kinds)}")
        while random.random() < 0.7 and (child := _child(random, value)) is not None:
            value = child
        return value

    @command
    def step(self, seed: int, kinds: list[int]) -> tuple[str, Any]:
        random = Random(seed)
        if (kind := random.choice(kinds)) >= _FLAT:
            target = getattr(self, f"a{kind}")
            if isinstance(target, OrderedDict):
                target[key := random.choice("abcd")] = seed
                target.move_to_end(key)
            else:
                _modify(random, target, None)
            return describe(target), target
        if random.random() < 0.15 and isinstance(old := getattr(self, f"a{kind}"), dict):
            new: Any = OrderedDict if kind else dict
            setattr(self, f"a{kind}", new((key, _value(random)) for key in range(4)))
            del old
        item = (
            self.reach(random, [kind])
            if kind != _DEQUE and random.random() < 0.3
            else _value(random)
        )
        target = self.reach(random, [kind])
        # What a command has removed, it may still modify.
        _modify(random, _modify(random, target, item), 1)
        return describe(target), target


@cache
def _machine_class(kinds: tuple[int, ...]) -> type[_Base]:
    body: dict[str, Any] = {f"a{kind}": _ATTRIBUTES[kind][1] for kind in kinds}
    body["__annotations__"] = {f"a{kind}": _ATTRIBUTES[kind][0] for kind in kinds}
    return types.new_class("Generated", (_Base,), {}, lambda namespace: namespace.update(body))


def _state(machine: Machine, kinds: list[int]) -> str:
    return describe([getattr(machine, f"a{kind}") for kind in kinds])


def _restored(cls: type[_Base], chunks: Iterable[bytes]) -> _Base:
    machine = cls()
    machine.restore(chunks)
    return machine


def _without_functions(description: str) -> str:
    return description.replace(repr(_ATTRIBUTES[3][1].default_factory), "None")


def check_example(seed: int) -> Counter[str]:
    """Run one example, and return counters of what happened. Raise `AssertionError` if it fails."""
    with patch.object(stream, "_CHUNK_TOKENS", 4):
        return _run(Random(seed), f"seed {seed}")


def _run(random: Random, where: str) -> Counter[str]:
    kinds = sorted({random.randrange(_FLAT), *random.sample(range(len(_ATTRIBUTES)), 2)})
    cls, counts = _machine_class(tuple(kinds)), Counter(examples=1)
    plain, machine = cls(), cls()
    for _ in range(COMMANDS):
        seed = random.getrandbits(32)
        expected, _ = plain.step(seed, kinds)
        seen, result = machine.apply(cls.step(seed, kinds), _CONTEXT)
        machine = _restored(cls, machine.snapshot())
        assert seen == expected, f"{where}: the command sees other values"
        assert describe(result) == _without_functions(seen), f"{where}: the result differs"
        counts["results with shared objects"] += "#" in seen
    assert _state(machine, kinds) == _state(plain, kinds), f"{where}: the states differ"
    return counts
