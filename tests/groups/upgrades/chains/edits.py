"""Draw the first release of a chain, and the edits that lead to each next one."""

import copy
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from random import Random
from string import ascii_lowercase
from typing import Final, TypeVar, get_args

from tests.groups.upgrades.chains.release import Kind, Plain, Record, Release, Slot, Style

T = TypeVar("T")

#: The edits that `check` and the members must refuse.
REFUSED: Final = (
    "remove without Retired",
    "change type",
    "add required field",
    "add varying field",
    "remove enum member",
    "change type of argument",
)
#: The edit that works only if the fields of the class still identify it.
UNTAGGED_RENAME: Final = "rename class without tag"
#: Some releases have only these edits, or few could be rolled back once they are recorded.
_REVERSIBLE: Final = (
    "add command",
    "add query",
    "edit default",
    "remove command",
    "rename command",
    "change kind",
    "change slots or frozen",
    "rename class with tag",
    UNTAGGED_RENAME,
)
_REFUSAL_RATE: Final = 0.2
_SIMPLE_TYPES: Final = ("int", "str", "Plan")


class _NotApplicableError(Exception):
    """The release has nothing to which the edit applies."""


def draw_value(rng: Random, release: Release, types: list[str]) -> Plain:
    """Draw from so few values that many equal some earlier or later default."""
    match rng.choice(types):
        case "int":
            return rng.randrange(3)
        case "str":
            return rng.choice(("EUR", "USD", ""))
        case "list":
            return [7] * rng.randrange(3)
        case "Plan":
            return {"@": "Plan", "name": rng.choice([*release.plans, release.plans[-1]])}
        case "Address":
            return {"@": "Address", "street": rng.choice(("High", "Low"))}
        case _:
            return None


class Editor:
    """The developer of one chain."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._numbers = count(1)
        self._releases = count(1)
        self._old = self._new = Release({}, [], {}, [])
        self._accepted: dict[str, Callable[[], None]] = {
            "add command": self._add_command,
            "add query": lambda: self._new.queries.append(self._name("query")),
            "add argument": self._add_argument,
            "add field": lambda: self._add_field(self._choose([*self._new.records])),
            "add factory field": lambda: self._add_field(
                self._choose([*self._new.records]), "list"
            ),
            "add field without init": lambda: self._add_field(self._stored(), style="no init"),
            "add nested field": lambda: self._add_field("Order", "Address"),
            "add attribute": self._add_attribute,
            "add enum member": lambda: self._new.plans.append(self._name("PLAN")),
            "add union member": self._add_union_member,
            "edit default": lambda: self._edit_default([*self._new.slots()]),
            "edit recent defaults": self._edit_recent_defaults,
            "remove command": self._remove_command,
            "rename command": self._rename_command,
            "change kind": self._change_kind,
            "change slots or frozen": self._change_options,
            "rename class with tag": self._rename_with_tag,
            UNTAGGED_RENAME: self._rename_without_tag,
            "add field with Since": self._add_since,
            "retire": self._retire,
            "retire and migrate": self._retire_and_migrate,
            "delete retired": self._delete_retired,
        }
        refused: list[Callable[[], None]] = [
            self._remove,
            lambda: self._change_type(self._state()),
            lambda: self._add_unusable("int", "required"),
            lambda: self._add_unusable("uuid.UUID", "varying"),
            self._remove_enum_member,
            lambda: self._change_type([it for each in self._new.commands.values() for it in each]),
        ]
        self._refused = dict(zip(REFUSED, refused, strict=True))

    @property
    def kinds(self) -> list[str]:
        return [*self._accepted, *self._refused]

    def first(self) -> Release:
        required = {"Address": ("street", "str"), "Order": ("cents", "int"), "Item": ("sku", "str")}
        records = {
            role: Record(role, [Slot(name, [of], style="required")], self._choose(get_args(Kind)))
            for role, (name, of) in required.items()
        }
        office = Slot("office", ["Address"], {"@": "Address", "street": "High"})
        plan = Slot("plan", ["Plan"], {"@": "Plan", "name": "FREE"})
        self._new = Release(records, [office, plan], {}, ["FREE", "PRO"])
        for role in records:
            self._add_field(role)
        for edit in (self._add_attribute, self._add_command, self._add_command, self._add_argument):
            edit()
        return self._new

    def next(self, old: Release, *, is_in_force: bool) -> Release:
        """Edit a deployed release. If that is not in force, nothing that it adds has to be kept."""
        rng = self._rng
        self._old, self._new = old, copy.deepcopy(old)
        new = self._new
        new.number, new.edits, new.auto_upgrade = next(self._releases), [], rng.random() < 0.55
        wanted = rng.choice((1, 2, 3, 5, 8))
        kinds = _REVERSIBLE if rng.random() < 0.25 else [*self._accepted]
        if not is_in_force or rng.random() < 0.4:
            self._try("edit recent defaults")
        if rng.random() < 0.5:
            self._try("delete retired")
        wanted += len(new.edits)
        while len(new.edits) < wanted:
            self._try(rng.choice(kinds))
        if is_in_force and rng.random() < _REFUSAL_RATE:
            self._try(rng.choice(REFUSED))
        return new

    def _try(self, kind: str) -> None:
        try:
            (self._accepted | self._refused)[kind]()
        except _NotApplicableError:
            return
        self._new.edits.append(kind)

    def _choose(self, options: Sequence[T]) -> T:
        if not options:
            raise _NotApplicableError
        return self._rng.choice(options)

    def _name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def _stored(self) -> str:
        """Choose a class that is in no argument."""
        return self._choose(("Order", "Address"))

    def _slot(self, prefix: str, of: str = "", style: Style = "default") -> Slot:
        types = [of or self._choose(_SIMPLE_TYPES)]
        return Slot(self._name(prefix), types, draw_value(self._rng, self._new, types), style)

    def _owners(self) -> list[list[Slot]]:
        """Return the lists of slots that are stored, and are in no argument."""
        records = self._new.records
        return [self._new.attributes, records["Order"].fields, records["Address"].fields]

    def _state(self, owners: list[list[Slot]] | None = None) -> list[Slot]:
        """Return the stored slots that the previous release has too, and that may be removed."""
        deployed = {slot.name for slot in self._old.slots()} - {"plan"}
        slots = [slot for owner in owners or self._owners() for slot in owner[1:]]
        return [slot for slot in slots if slot.name in deployed and not slot.retired]

    def _next_version(self) -> int:
        self._new.version = self._old.version + 1
        return self._new.version

    def _add_command(self) -> None:
        self._new.commands[self._name("command")] = []

    def _add_argument(self) -> None:
        self._choose([*self._new.commands.values()]).append(self._slot("argument"))

    def _add_field(self, role: str, of: str = "", style: Style = "default") -> None:
        self._new.records[role].fields.append(self._slot("field", of, style))

    def _add_attribute(self) -> None:
        of = self._choose((*_SIMPLE_TYPES, "list", "Address"))
        self._new.attributes.append(self._slot("attribute", of))

    def _add_union_member(self) -> None:
        slot = self._choose([it for it in self._new.slots() if _is_editable(it)])
        # In an argument, a str and a member of the enum would have the same encoding.
        others = {"int", "None"} if "Plan" in slot.types else {"int", "str", "None"}
        if slot in self._new.attributes:
            others |= {"Address", "Plan"}
        slot.types.append(self._choose(sorted(others - {*slot.types})))

    def _edit_default(self, slots: list[Slot]) -> None:
        slot = self._choose([it for it in slots if _is_editable(it)])
        values = [draw_value(self._rng, self._new, slot.types) for _ in range(8)]
        slot.default = self._choose([each for each in values if each != slot.default])

    def _edit_recent_defaults(self) -> None:
        """Rows and timers leave out the slots that were added since they were written."""
        deployed = {slot.name for slot in self._old.slots()}
        slots = [it for it in self._new.slots() if it.name in deployed and it.name[-1].isdigit()]
        slots.sort(key=lambda it: int(it.name.lstrip(ascii_lowercase)))
        for slot in slots[-4:]:
            with suppress(_NotApplicableError):
                self._edit_default([slot])

    def _remove_command(self) -> None:
        del self._new.commands[self._choose([*self._new.commands][1:])]

    def _rename_command(self) -> None:
        commands = self._new.commands
        commands[self._name("command")] = commands.pop(self._choose([*commands]))

    def _change_kind(self) -> None:
        record = self._choose([*self._new.records.values()])
        record.kind = self._choose([each for each in get_args(Kind) if each != record.kind])

    def _change_options(self) -> None:
        record = self._choose([*self._new.records.values()])
        if record.kind in {"dataclass", "attrs"} and self._rng.random() < 0.5:
            record.has_slots = not record.has_slots
        else:
            record.is_frozen = not record.is_frozen

    def _rename_with_tag(self) -> None:
        role = self._stored()
        record = self._new.records[role]
        record.tag = record.tag or self._old.records[role].name
        record.name = self._name(role)

    def _rename_without_tag(self) -> None:
        role = self._choose([role for role, it in self._new.records.items() if not it.tag])
        self._new.records[role].name = self._name(role)

    def _add_since(self) -> None:
        slot = self._slot("marked")
        slot.since = self._next_version()
        self._choose(self._owners()).append(slot)

    def _retire(self) -> None:
        slot = self._choose(self._state())
        slot.retired = self._next_version()

    def _retire_and_migrate(self) -> None:
        owner = self._choose(self._owners()[:2])
        old = self._choose(self._state([owner]))
        old.retired = self._next_version()
        default = draw_value(self._rng, self._new, old.types)
        name = self._name("renamed")
        owner.append(Slot(name, [*old.types], default, since=old.retired, source=old.name))

    def _delete_retired(self) -> None:
        slots = [it for it in self._new.slots() if 0 < it.retired <= self._old.version]
        self._delete(self._choose(slots))

    def _delete(self, slot: Slot) -> None:
        for owner in self._owners():
            owner[:] = [each for each in owner if each is not slot]
        for each in self._new.slots():
            each.source = "" if each.source == slot.name else each.source

    def _remove(self) -> None:
        self._delete(self._choose(self._state()))

    def _change_type(self, slots: list[Slot]) -> None:
        commands = self._old.commands.keys() & self._new.commands.keys()
        deployed = [*self._state(), *(it for name in commands for it in self._old.commands[name])]
        slot = self._choose([it for it in slots if it.name in {each.name for each in deployed}])
        slot.types, slot.default = ["bytes"], b""

    def _add_unusable(self, of: str, style: Style) -> None:
        slot = Slot(self._name("field"), [of], style=style)
        self._new.records[self._choose(("Order", "Item"))].fields.append(slot)

    def _remove_enum_member(self) -> None:
        source = self._new.source()
        unused = [each for each in self._old.plans if f"Plan.{each}" not in source]
        self._new.plans.remove(self._choose(unused))


def _is_editable(slot: Slot) -> bool:
    return slot.style != "required" and not slot.retired
