"""The edits that lead from one release to the next. `rules` says which results a member must refuse."""

import copy
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from random import Random
from string import ascii_lowercase
from typing import Final, get_args

from tests.groups.upgrades.chains.release import (
    SOLE_CLASSES,
    UNVERSIONED,
    Kind,
    Named,
    Plain,
    Plan,
    Record,
    Release,
    Slot,
    Style,
    type_of,
)

_SIMPLE_TYPES: Final = ("int", "str", "Plan")


class _NotApplicableError(Exception):
    """The release has nothing to which the edit applies."""


def draw_value(rng: Random, release: Release, types: list[str]) -> Plain:
    """Draw from so few values that many equal some earlier or later default."""
    match of := rng.choice(types):
        case "int":
            return rng.randrange(3)
        case "str":
            return rng.choice(("EUR", "USD", ""))
        case "list":
            return [7] * rng.randrange(3)
        case "Plan":
            return {"@": "Plan", "name": rng.choice([*release.plans, release.plans[-1]]).name}
        case "Address":
            return {"@": "Address", "street": rng.choice(("High", "Low"))}
        case "None":
            return None
        case _:
            return {"@": of}


class Draft:
    """The release ``new``, which starts as a copy of ``old``. New names get the next of ``numbers``."""

    def __init__(self, rng: Random, numbers: Iterator[int], old: Release) -> None:
        self._rng = rng
        self._numbers = numbers
        self._old = old
        self.new = new = copy.deepcopy(old)
        new.edits = []
        self.edits: dict[str, Callable[[], None]] = {
            "add command": self._add_command,
            "add query": lambda: new.queries.append(self._name("query")),
            "remove command": self._remove_command,
            "rename command": self._rename_command,
            "add argument": self._add_argument,
            "rename argument": lambda: self._rename(self._arguments()),
            "rename argument without mark": lambda: self._rename(self._arguments(), marks=False),
            "retire argument": lambda: self._retire_unversioned(self._arguments()),
            "change type of argument": lambda: self._change_type(self._arguments()),
            "add field": lambda: self.add_field(self._choose([*SOLE_CLASSES, *new.records])),
            "add field to orders": lambda: self.add_field("Order"),
            "add factory field": lambda: self.add_field(self._choose(SOLE_CLASSES), "list"),
            "add field without init": lambda: self.add_field(self._stored(), style="no init"),
            "add nested field": lambda: self.add_field("Order", "Address"),
            "add required field": lambda: self._add_unusable("int", "required"),
            "add varying field": lambda: self._add_unusable("uuid.UUID", "varying"),
            "add attribute": self._add_attribute,
            "reorder fields": self._reorder_fields,
            "rename": lambda: self._rename(self._state()),
            "rename without mark": lambda: self._rename(self._state(), marks=False),
            "retire": lambda: self._retire_unversioned(self._state()),
            "remove without Retired": self._remove,
            "change type": lambda: self._change_type(self._state()),
            "edit default": lambda: self._edit_default([*new.slots()]),
            "edit recent defaults": self._edit_recent_defaults,
            "correct default": lambda: self._edit_default(new.records["Order"].fields[-1:]),
            "add field with Since": self._add_since,
            "retire with version": self._retire,
            "retire and migrate": self._retire_and_migrate,
            "delete retired": self._delete_retired,
            "change kind": self._change_kind,
            "change slots or frozen": self._change_options,
            "change use_enum_values": self._change_enum_values,
            "rename class with tag": lambda: self._rename_with_tag(self._stored()),
            "rename class without tag": lambda: self._rename_without_tag(SOLE_CLASSES),
            "add union member": self._add_union_member,
            "remove union member": self._remove_union_member,
            "add stage": self._add_stage,
            "remove stage": self._remove_stage,
            "rename stage with tag": lambda: self._rename_with_tag(self._choose(self._stages())),
            "rename stage without tag": lambda: self._rename_without_tag(self._stages()),
            "rename and extend stage": self._rename_and_extend_stage,
            "add enum member": self._add_enum_member,
            "remove enum member": self._remove_enum_member,
            "reorder enum members": self._reorder_enum_members,
            "rename enum member": lambda: self._rename(self._deployed(new.plans)),
            "rename enum member without mark": lambda: self._rename(
                self._deployed(new.plans), marks=False
            ),
            "widen or narrow key": self._change_key,
            "add part to key": lambda: new.key.append(
                Slot(self._name("part"), ["str"], "EUR", "required")
            ),
            "change mapping": self._change_mapping,
            "change maxlen": self._change_maxlen,
        }

    def apply(self, kind: str) -> None:
        """Make an edit, if the release has something to which it applies."""
        with suppress(_NotApplicableError):
            self.edits[kind]()
            self.new.edits.append(kind)

    def _choose[T](self, options: Sequence[T]) -> T:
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
        return Slot(self._name(prefix), types, draw_value(self._rng, self.new, types), style)

    def _owners(self) -> list[list[Slot]]:
        """Return the lists of slots that are stored, and are in no argument."""
        records = self.new.records
        return [self.new.attributes, records["Order"].fields, records["Address"].fields]

    def _state(self, owners: list[list[Slot]] | None = None) -> list[Slot]:
        """Return the stored slots that the previous release has too, and that may be removed."""
        slots = self._deployed([slot for owner in owners or self._owners() for slot in owner[1:]])
        return [slot for slot in slots if slot.name != "plan" and _is_editable(slot)]

    def _arguments(self) -> list[Slot]:
        """Return the optional arguments and fields of `Item` that the previous release takes too."""
        owners = [it for name, it in self.new.commands.items() if name in self._old.commands]
        owners.append(self.new.records["Item"].fields)
        return self._deployed([slot for owner in owners for slot in owner if _is_editable(slot)])

    def _deployed[N: Named](self, things: Sequence[N]) -> list[N]:
        names = self._old.labels()
        return [each for each in things if each.name in names]

    def _stages(self) -> list[str]:
        """Return the classes of the union that the previous release has too."""
        return [it for it in self.new.records if it in self._old.records and it not in SOLE_CLASSES]

    def _stage_field(self) -> Slot:
        return self.new.records["Order"].fields[0]

    def _next_version(self) -> int:
        self.new.version = self._old.version + 1
        return self.new.version

    def _add_command(self) -> None:
        self.new.commands[self._name("command")] = []

    def _add_argument(self) -> None:
        self._choose([*self.new.commands.values()]).append(self._slot("argument"))

    def add_field(self, role: str, of: str = "", style: Style = "default") -> None:
        self.new.records[role].fields.append(self._slot("field", of, style))

    def _add_attribute(self) -> None:
        of = self._choose((*_SIMPLE_TYPES, "list", "Address"))
        self.new.attributes.append(self._slot("attribute", of))

    def _add_union_member(self) -> None:
        slot = self._choose([it for it in self.new.slots() if _is_editable(it)])
        others = {"int", "str", "None"}
        if "Plan" in slot.types:
            # In an argument, a member of the enum has the same encoding as its value.
            others.remove(type_of(self.new.plans[0].value))
        if slot in self.new.attributes:
            others |= {"Address", "Plan"}
        slot.types.append(self._choose(sorted(others - {*slot.types})))

    def _edit_default(self, slots: list[Slot]) -> None:
        slot = self._choose([it for it in slots if _is_editable(it)])
        values = [draw_value(self._rng, self.new, slot.types) for _ in range(8)]
        slot.default = self._choose([each for each in values if each != slot.default])

    def _edit_recent_defaults(self) -> None:
        """Rows and timers leave out the slots that were added since they were written."""
        deployed = {slot.name for slot in self._old.slots()}
        slots = [it for it in self.new.slots() if it.name in deployed and it.name[-1].isdigit()]
        slots.sort(key=lambda it: int(it.name.lstrip(ascii_lowercase)))
        for slot in slots[-4:]:
            with suppress(_NotApplicableError):
                self._edit_default([slot])

    def _remove_command(self) -> None:
        del self.new.commands[self._choose([*self.new.commands][1:])]

    def _rename_command(self) -> None:
        commands = self.new.commands
        commands[self._name("command")] = commands.pop(self._choose([*commands]))

    def _change_kind(self) -> None:
        record = self._choose([*self.new.records.values()])
        record.kind = self._choose([each for each in get_args(Kind) if each != record.kind])
        record.uses_enum_values = False

    def _change_options(self) -> None:
        record = self._choose([*self.new.records.values()])
        if record.kind in {"dataclass", "attrs"} and self._rng.random() < 0.5:
            record.has_slots = not record.has_slots
        else:
            record.is_frozen = not record.is_frozen

    def _change_enum_values(self) -> None:
        record = self.new.records["Order"]
        record.kind = "model"
        record.uses_enum_values = not record.uses_enum_values

    def _reorder_fields(self) -> None:
        fields = self.new.records[self._choose(SOLE_CLASSES)].fields
        fields[1:] = reversed(fields[1:])

    def _rename(self, things: Sequence[Named], *, marks: bool = True) -> None:
        thing = self._choose(things)
        thing.new_name = self._name(f"{thing.name}_")
        thing.is_marked = marks

    def _rename_with_tag(self, role: str) -> None:
        record = self.new.records[role]
        record.tag = record.tag or self._old.records[role].name
        record.name = self._name(role)

    def _rename_without_tag(self, roles: Sequence[str]) -> None:
        role = self._choose([role for role in roles if not self.new.records[role].tag])
        self.new.records[role].name = self._name(role)

    def _rename_and_extend_stage(self) -> None:
        """Its old rows then look more like those of an added stage."""
        self._rename_without_tag(["Shipped"])
        self.add_field("Shipped")

    def _add_stage(self) -> None:
        role = self._name("Stage")
        stage = Record(role, [Slot("at", ["int"], style="required")], self._choose(get_args(Kind)))
        self.new.records = {role: stage} | self.new.records
        self._stage_field().types.append(role)

    def _remove_stage(self) -> None:
        role = self._choose(self._stages()[:-2])
        del self.new.records[role]
        self._stage_field().types.remove(role)

    def _remove_union_member(self) -> None:
        slot = self._choose([it for it in self._state() + self._arguments() if len(it.types) > 1])
        slot.types.remove(self._choose([it for it in slot.types if it != type_of(slot.default)]))

    def _change_key(self) -> None:
        owner = self.new.key[0]
        owner.types = ["str"] if "int" in owner.types else ["str", "int"]

    def _change_mapping(self) -> None:
        kinds = () if self.new.mapping == "Table" else ("dict", "defaultdict", "OrderedDict")
        self.new.mapping = self._choose([it for it in kinds if it != self.new.mapping])

    def _change_maxlen(self) -> None:
        self.new.maxlen = self._choose([it for it in (1, 3, 9, None) if it != self.new.maxlen])

    def _retire_unversioned(self, slots: list[Slot]) -> None:
        self._choose(slots).retired = UNVERSIONED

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
        default = draw_value(self._rng, self.new, old.types)
        name = self._name("renamed")
        owner.append(Slot(name, [*old.types], default, since=old.retired, source=old.name))

    def _delete_retired(self) -> None:
        retired = {slot.name for slot in self._old.slots() if slot.retired}
        slots = [slot for slot in self.new.slots() if slot.name in retired]
        self._delete(self._choose(slots))

    def _delete(self, slot: Slot) -> None:
        for owner in (
            *self._owners(),
            self.new.records["Item"].fields,
            *self.new.commands.values(),
        ):
            owner[:] = [each for each in owner if each is not slot]
        for each in self.new.slots():
            each.source = "" if each.source == slot.name else each.source

    def _remove(self) -> None:
        self._delete(self._choose(self._state()))

    def _change_type(self, slots: list[Slot]) -> None:
        slot = self._choose(slots)
        slot.types, slot.default = ["bytes"], b""

    def _add_unusable(self, of: str, style: Style) -> None:
        slot = Slot(self._name("field"), [of], style=style)
        self.new.records[self._choose(("Order", "Item"))].fields.append(slot)

    def _add_enum_member(self) -> None:
        """Number it as `auto()` would, unless the values are text."""
        name = self._name("PLAN")
        numbers = [plan.value for plan in self.new.plans if isinstance(plan.value, int)]
        self.new.plans.append(Plan(name, max(numbers) + 1 if numbers else name.lower()))

    def _reorder_enum_members(self) -> None:
        """Swap two members. Numbers stay in their positions, as those of `auto()` do."""
        first, second, *others = self.new.plans
        self.new.plans = [second, first, *others]
        if isinstance(first.value, int):
            first.value, second.value = second.value, first.value

    def _remove_enum_member(self) -> None:
        used = {it.default["name"] for it in self.new.slots() if type_of(it.default) == "Plan"}
        unused = [plan for plan in self.new.plans[2:] if plan.name not in used]
        self.new.plans.remove(self._choose(unused))


def _is_editable(slot: Slot) -> bool:
    return slot.style != "required" and not slot.retired
