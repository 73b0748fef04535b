"""`Editor`: draw the first release of a chain, and choose the edits of each later one."""

from itertools import count
from random import Random
from typing import Final, get_args

from tests.groups.upgrades.chains.edits import Draft
from tests.groups.upgrades.chains.release import SOLE_CLASSES, Kind, Plan, Record, Release, Slot

#: Each release has a pair of edits of one subject, because such edits can be mistaken for each other.
#: Half of the pairs start with the first edit of their subject.
_SUBJECTS: Final = {
    "calls": (
        "add argument",
        "add command",
        "add query",
        "remove command",
        "rename command",
        "rename argument",
        "rename argument without mark",
        "retire argument",
        "change type of argument",
    ),
    "new fields": (
        "add field to orders",
        "add field",
        "add factory field",
        "add field without init",
        "add nested field",
        "add required field",
        "add varying field",
        "add attribute",
        "edit default",
        "edit recent defaults",
    ),
    "old fields": (
        "add field",
        "add attribute",
        "reorder fields",
        "rename",
        "rename without mark",
        "retire",
        "remove without Retired",
        "change type",
    ),
    "versions": (
        "add field with Since",
        "retire with version",
        "retire and migrate",
        "delete retired",
        "rename",
    ),
    "classes": (
        "change kind",
        "change slots or frozen",
        "change use_enum_values",
        "rename class with tag",
        "rename class without tag",
    ),
    "unions": ("add union member", "remove union member", "edit default"),
    "unions of classes": (
        "add stage",
        "remove stage",
        "rename stage with tag",
        "rename stage without tag",
        "rename and extend stage",
    ),
    "enums": (
        "add enum member",
        "remove enum member",
        "reorder enum members",
        "rename enum member",
        "rename enum member without mark",
    ),
    "containers": ("widen or narrow key", "add part to key", "change mapping", "change maxlen"),
}
KINDS: Final = sorted({kind for kinds in _SUBJECTS.values() for kind in kinds})
#: The edits that lack a mark. Only some releases have one, as their last edit.
_UNMARKED: Final = frozenset(
    {
        "rename argument without mark",
        "change type of argument",
        "add required field",
        "add varying field",
        "rename without mark",
        "remove without Retired",
        "change type",
        "rename stage without tag",
        "rename and extend stage",
        "rename enum member without mark",
        "add part to key",
    }
)
#: These are not drawn after a release that is not in force, whose additions need not be kept.
_REMOVALS: Final = _UNMARKED | {
    "retire",
    "retire argument",
    "remove union member",
    "remove stage",
    "remove enum member",
}
#: What a branch or a correction adds.
_ADDITIONS: Final = ("add enum member", "add stage", "add attribute", "add argument", "add query")


class Editor:
    """The developer of one chain."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._numbers = count(1)
        self._releases = count()

    def first(self) -> Release:
        rng = self._rng
        required = {
            "Returned": {"reason": ["str"]},
            "Placed": {"customer": ["str"]},
            "Shipped": {"at": ["int"]},
            "Address": {"street": ["str"]},
            "Order": {"stage": ["Returned", "Placed", "Shipped"], "status": ["Plan"]},
            "Item": {"sku": ["str"]},
        }
        records = {
            role: Record(role, _required(fields), rng.choice(get_args(Kind)))
            for role, fields in required.items()
        }
        office = Slot("office", ["Address"], {"@": "Address", "street": "High"})
        plan = Slot("plan", ["Plan"], {"@": "Plan", "name": "FREE"})
        base, free, pro = rng.choice(
            (("Enum", 1, 2), ("Enum", "free", "pro"), ("StrEnum", "free", "pro"))
        )
        plans = [Plan("FREE", free), Plan("PRO", pro)]
        key = _required({"owner": ["str"], "tier": ["Plan"]})
        release = Release(records, [office, plan], {}, plans, key, base)
        release.mapping = rng.choice(("dict", "defaultdict", "Table"))
        release.maxlen = rng.choice((3, None))
        draft = self._draft(release)
        draft.new.auto_upgrade = True
        for role in SOLE_CLASSES:
            draft.add_field(role)
        for kind in ("add attribute", "add command", "add command", "add argument"):
            draft.apply(kind)
        for kind in ("add union member", "add union member", "add enum member"):
            draft.apply(kind)
        return draft.new

    def next(self, old: Release, *, is_in_force: bool) -> Release:
        """Edit a release that every member has."""
        rng, draft = self._rng, self._draft(old)
        if not is_in_force or rng.random() < 0.3:
            draft.apply("edit recent defaults")
        if rng.random() < 0.5:
            draft.apply("delete retired")
        subject = rng.choice([*_SUBJECTS.values()])
        excluded = _UNMARKED if is_in_force else _REMOVALS
        kinds = rng.choices([it for it in KINDS if it not in excluded], k=rng.choice((0, 0, 2, 6)))
        allowed = [it for it in subject if it not in excluded]
        kinds += [rng.choice((subject[0], rng.choice(allowed))), rng.choice(allowed)]
        if is_in_force and rng.random() < 0.3:
            kinds[-1] = rng.choice([it for it in subject if it in _UNMARKED] or subject)
        for kind in kinds:
            draft.apply(kind)
        return draft.new

    def branch(self, base: Release, sibling: Release) -> Release:
        """Add to ``base`` the same kinds of things as ``sibling`` does, under other names."""
        draft = self._draft(base)
        for kind in [it for it in sibling.edits if it in _ADDITIONS] or [
            self._rng.choice(_ADDITIONS)
        ]:
            draft.apply(kind)
        return draft.new

    def correct(self, faulty: Release, base: Release) -> Release:
        """Change the default of a field that ``faulty`` adds to the orders, or else add something."""
        draft = self._draft(faulty)
        slot = faulty.records["Order"].fields[-1]
        is_new = slot.name not in base.features() and "Address" not in slot.types
        draft.apply("correct default" if is_new else self._rng.choice(_ADDITIONS))
        return draft.new

    def _draft(self, old: Release) -> Draft:
        draft = Draft(self._rng, self._numbers, old)
        draft.new.number = next(self._releases)
        draft.new.auto_upgrade = self._rng.random() < 0.55
        return draft


def _required(types: dict[str, list[str]]) -> list[Slot]:
    return [Slot(name, each, style="required") for name, each in types.items()]
