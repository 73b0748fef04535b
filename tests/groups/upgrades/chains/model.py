"""`Model`: what the group has acknowledged, in plain dicts. It uses nothing of mosaik."""

import json
from collections import deque
from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field
from typing import Any, Final

from tests.groups.upgrades.chains.release import UNVERSIONED, Plain, Release, Slot, type_of

#: The delay of a timer that only holds its command, in seconds.
NEVER: Final = 1_000_000
#: The commands that build their values with the leader's code. The others have typed arguments.
FIXED_COMMANDS: Final = frozenset(
    {"store", "change", "assign", "credit", "remember", "audit", "later", "forget"}
)


@dataclass
class Call:
    """A command. Its tag is also its idempotency key.

    Attributes:
        target: The key of the order or of the timer, or the command that a timer will run.
        values: By the name of the field, attribute or argument, or else under "order" or "item".
        after: The delay of a timer in seconds.
    """

    tag: str
    command: str
    target: str = ""
    values: dict[str, Plain] = field(default_factory=dict[str, Plain])
    after: int = 0

    @property
    def edited_command(self) -> set[str]:
        """The command that this runs or schedules, if not every release has it."""
        return {self.target if self.command == "later" else self.command} - FIXED_COMMANDS


class Model:
    """The state of the shop. A record lacks the fields that were added after it was written."""

    def __init__(self, first: Release) -> None:
        self.version = 1
        self.orders: dict[str, Plain] = {}
        self.timers: dict[str, Call] = {}
        self._items: dict[str, Plain] = {}
        self._calls: dict[str, Plain] = {}
        self._runs: dict[str, int] = {}
        self._attributes: dict[str, Plain] = {}
        #: The default with which each slot was added.
        self._first_defaults: dict[str, Plain] = {}
        #: The fields of `Order` whose default was corrected before they were in force. Orders that were
        #: written without such a field may get either default, and must keep it once it is in force.
        self._open_defaults: dict[str, list[Plain]] = {}
        self._deleted: set[str] = set()
        self._balances: dict[str, int] = {}
        self._recent: list[str] = []
        self._in_force = first
        self._releases: dict[int, Release] = {}
        self.introduce(first)

    def introduce(self, release: Release) -> None:
        self._releases[release.number] = release
        for slot in release.slots():
            if slot.name in self._deleted and not slot.retired:
                self._first_defaults.pop(slot.name, None)  # It is a new slot with the same name.
            self._first_defaults.setdefault(slot.name, release.complete(slot.default))

    def correct_default(self, slot: Slot) -> None:
        self._open_defaults[slot.name] = [self._first_defaults[slot.name], slot.default]

    def put_in_force(self, release: Release) -> None:
        self.migrate(release.version)
        self._deleted = {slot.name for slot in release.slots() if slot.retired}
        self._attributes = _without(self._attributes, self._deleted)
        for rows in (self.orders, self._items, self._first_defaults):
            rows.update({key: _without(each, self._deleted) for key, each in rows.items()})
        for name in {slot.name for slot in self._in_force.attributes} - release.features():
            del self._first_defaults[name]
            self._attributes.pop(name, None)
        self._in_force = release

    def was_assigned(self, attribute: str) -> bool:
        return attribute in self._attributes

    def has_data(self, attribute: str) -> bool:
        default = self._first_defaults[attribute]
        value = self._attributes.get(attribute, default)
        return bool(self._normal(value) != self._normal(default))

    def exceeds(self, release: Release) -> bool:
        """Return True if something that must be kept does not fit the types of a release."""
        is_too_long = release.maxlen is not None and len(self._recent) > release.maxlen
        retired = {slot.name for slot in release.slots() if slot.retired}
        kept = release.features() & self._in_force.features() - retired
        return is_too_long or _exceeds(self._stored(), release, kept)

    def may_exceed(self, release: Release) -> bool:
        """Like `exceeds`, but also count defaults and retired values, which may be needed or not."""
        names = release.features() - {it.name for it in release.slots() if it.style == "required"}
        values = [
            self._first_defaults,
            *self._stored(),
            *(it.values for it in self.timers.values()),
        ]
        return self.exceeds(release) or _exceeds(values, release, names)

    def _stored(self) -> Iterator[dict[str, Plain]]:
        yield self._attributes
        yield from map(_fields, (*self.orders.values(), *self._items.values()))
        yield from (timer.values for timer in self.timers.values() if timer.after == NEVER)
        for owner, tier in map(json.loads, self._balances):
            yield {"owner": owner, "tier": tier}

    def passes_retired(self, values: dict[str, Plain], release: Release) -> bool:
        """Return True if arguments have a retired slot with another value than one of its defaults."""
        given = self._first_defaults | values | _fields(values.get("item"))
        owners = release.records["Item"].fields, *release.commands.values()
        return any(
            not given[slot.name] == slot.default == self._first_defaults[slot.name]
            for owner in owners
            for slot in owner
            if slot.retired
        )

    def view(self, value: Plain, release: Release) -> Plain:
        """Return a value as the code of a release must read it."""
        if type_of(value) not in release.records:
            return value
        names = [slot.name for slot in release.records[value["@"]].fields]
        return {"@": value["@"]} | self._views(value, names, release)

    def _views(self, values: Plain, names: list[str], release: Release) -> dict[str, Plain]:
        values = self._first_defaults | values
        return {name: self.view(values[name], release) for name in names}

    def arguments(self, call: Call, release: Release) -> dict[str, Plain]:
        """Return the typed arguments of a call in the terms of a release."""
        (command,) = call.edited_command
        names = ["item", *(slot.name for slot in release.commands[command])]
        return self._views(call.values, names, release)

    def writes(self, call: Call, leader: Release) -> dict[str, Plain]:
        """Return the values that a call stores or schedules if this code runs it."""
        if call.command not in FIXED_COMMANDS:
            return call.values
        values = {name: leader.complete(each) for name, each in call.values.items()}
        if call.command == "later":
            arguments = leader.commands.get(call.target, [])
            return {slot.name: slot.default for slot in arguments} | values
        if call.command == "assign":
            ((name, new),) = values.items()
            old = self._attributes.get(name, self._first_defaults[name])
            return {name: old + new} if type_of(old) == type_of(new) == "list" else values
        return values

    def fits(self, values: dict[str, Plain], features: Set[str], *, surely: bool = False) -> bool:
        """Return True if the values need nothing else. A slot with its first default is not needed."""
        for name, value in values.items():
            if name in self._open_defaults and name not in features:
                if surely or value not in self._open_defaults[name]:
                    return False
            elif name in self._first_defaults and name not in features:
                if self._normal(value) != self._normal(self._first_defaults[name]):
                    return False
            elif not features >= {*_own_features(name, value)} or not self.fits(
                _fields(value), features, surely=surely
            ):
                return False
        return True

    def _normal(self, value: Plain) -> Plain:
        """Leave out the fields that have their first defaults."""
        if not (fields := _fields(value)):
            return value
        return {
            name: self._normal(each)
            for name, each in fields.items()
            if self._normal(each) != self._normal(self._first_defaults[name])
        }

    def apply(self, call: Call, leader: Release, maxlen: int | None = None) -> None:
        self._runs[call.tag] = 1
        values = self.writes(call, leader)
        match call.command:
            case "store":
                self.orders[call.target] = values["order"]
            case "change":
                self.orders[call.target] = self.orders[call.target] | values
            case "assign":
                self._attributes |= values
            case "credit":
                key = json.dumps([*values.values()])
                self._balances[key] = self._balances.get(key, 0) + 500
            case "remember":
                self._recent = [*deque([*self._recent, call.tag], maxlen)]
            case "audit":
                pass  # A command has seen the defaults that are not in force, so they must stay.
            case "later":
                timer = Call(f"timer {call.tag}", call.target, "", values, call.after)
                self.timers[call.tag] = timer
            case "forget":
                del self.timers[call.target]
            case _:
                arguments = self.arguments(call, leader)
                del arguments["item"]
                self._items[call.tag] = values["item"]
                self._calls[call.tag] = [leader.number, arguments]

    def migrate(self, version: int) -> None:
        """Note that a version is in force. The newest release of that version has its migration."""
        if version <= self.version:
            return
        self.version = version
        release = [each for each in self._releases.values() if each.version == version][-1]
        for slot in release.slots():
            if slot.source and slot.since == version:
                owners = [self._attributes] if slot in release.attributes else self.orders.values()
                for owner in owners:
                    owner[slot.name] = owner.get(slot.source, self._first_defaults[slot.source])

    def fire_timers(self, state: dict[str, Any]) -> int:
        """Apply the timers that have fired in a state, and count them."""
        fired = [key for key, timer in self.timers.items() if timer.tag in state["calls"]]
        for timer in map(self.timers.pop, fired):
            number, _ = json.loads(state["calls"][timer.tag])
            self.apply(timer, self._releases[number])
        return len(fired)

    def observe_defaults(self, state: dict[str, Any]) -> None:
        """Note which of its possible defaults each corrected field has in a state."""
        for name, defaults in self._open_defaults.items():
            for key, order in state["orders"].items():
                if name not in self.orders[key] and name in order and order[name] in defaults:
                    self._first_defaults[name] = order[name]
            if name in self._in_force.features():
                defaults[:] = [self._first_defaults[name]]

    def differences(self, state: dict[str, Any], release: Release, maybe: Set[str]) -> list[str]:
        """Compare with the state that this code has returned, while ``maybe`` may be in force."""
        expected = self._views(self._attributes, [it.name for it in release.attributes], release)
        expected |= {"calls": self._calls, "runs": self._runs, "migrated": self.version}
        expected |= {"balances": self._balances, "recent": self._recent}
        for name, table in (("orders", self.orders), ("items", self._items)):
            expected[name] = {key: self.view(each, release) for key, each in table.items()}
        state = state | {"calls": {key: json.loads(it) for key, it in state["calls"].items()}}
        deleted = {slot.name for slot in release.slots() if 0 < slot.retired <= self.version}
        unversioned = [slot.name for slot in release.slots() if slot.retired == UNVERSIONED]
        deleted |= {name for name in unversioned if f"{name} retired" in maybe}
        return [*_differences("Shop", expected, state, deleted)]


def mentions(values: dict[str, Plain]) -> Iterator[str]:
    """Yield the features that code must have to construct the values."""
    for name, value in values.items():
        yield from _own_features(name, value)
        yield from mentions(_fields(value))


def _without(value: Plain, names: Set[str]) -> Plain:
    if type(value).__name__ != "dict":
        return value
    return {name: _without(each, names) for name, each in value.items() if name not in names}


def _exceeds(rows: Iterable[dict[str, Plain]], release: Release, names: Set[str]) -> bool:
    """Return True if one of the named slots has a value that a release does not allow there."""
    return not release.features().issuperset(it for row in rows for it in _needs(row, names))


def _needs(values: dict[str, Plain], names: Set[str]) -> Iterator[str]:
    for name, value in values.items():
        if name in names or name == "item":
            yield from _own_features(name, value)
            yield from _needs(_fields(value), names)


def _own_features(name: str, value: Plain) -> Iterator[str]:
    if name not in {"order", "item"}:
        yield f"{name}: {type_of(value)}"
    if type_of(value) == "Plan":
        yield value["name"]


def _fields(value: Plain) -> dict[str, Plain]:
    is_record = type(value).__name__ == "dict" and type_of(value) != "Plan"
    return {name: each for name, each in value.items() if name != "@"} if is_record else {}


def _differences(path: str, expected: Plain, actual: Plain, ignored: set[str]) -> Iterator[str]:
    if {type(expected), type(actual)} == {dict}:
        for key in sorted({*expected, *actual} - ignored):
            pair = expected.get(key, "absent"), actual.get(key, "absent")
            yield from _differences(f"{path}.{key}", *pair, ignored)
    elif expected != actual:
        yield f"{path} is {actual!r} instead of {expected!r}"
