"""The rules of the upgrade guide, for the releases of a chain. They use nothing of mosaik."""

from collections.abc import Iterator
from math import inf

from tests.groups.upgrades.chains.release import SOLE_CLASSES, Release, Slot


def refusals(old: Release, new: Release) -> Iterator[str]:
    """Yield the reasons to refuse ``new`` while ``old`` is in force, whatever the data."""
    if new.version < old.version:
        yield "the version is older"
    for place, before, after in _choices(old, new):
        if before - after and after - before:
            yield f"{place} both loses and gains, which could be a rename"
    for role in sorted(old.records.keys() & new.records.keys()):
        was, now = old.records[role], new.records[role]
        yield from _slot_refusals(was.fields, now.fields)
        is_renamed = (was.tag or was.name) != (now.tag or now.name)
        if role == "Address" and is_renamed and (_shares_a_place(old) or _shares_a_place(new)):
            yield "Address is in a union of classes, and has no tag"
        is_harmless = now.uses_enum_values and new.enum_base == "StrEnum"
        if was.uses_enum_values != now.uses_enum_values and not is_harmless:
            yield f"the values in {role} are not what the code compares them with"
    for name in sorted(old.commands.keys() & new.commands.keys()):
        yield from _slot_refusals(old.commands[name], new.commands[name])
    yield from _slot_refusals(old.key, new.key)


def narrows(old: Release, new: Release) -> bool:
    """Return True if ``old`` allows data that ``new`` does not."""
    is_shorter = (new.maxlen or inf) < (old.maxlen or inf)
    return is_shorter or any(before - after for _, before, after in _choices(old, new))


def retires(old: Release, new: Release) -> bool:
    """Return True if only ``new`` marks some slot with `Retired`."""
    return any(each.endswith(" retired") for each in new.features() - old.features())


def lost_attributes(old: Release, new: Release) -> list[str]:
    """Name the attributes that are removed without a mark."""
    kept = {slot.name for slot in new.attributes}
    return [slot.name for slot in old.attributes if not slot.retired and slot.name not in kept]


def may_stay_pending(old: Release, new: Release) -> bool:
    """Return True if the next release can build on ``new`` although that has not been recorded."""
    return new.version == old.version and not retires(old, new) and not narrows(old, new)


def _slot_refusals(old: list[Slot], new: list[Slot]) -> Iterator[str]:
    before, after = ({slot.stored_name for slot in each} for each in (old, new))
    for slot in old:
        if slot.stored_name not in after and not slot.retired:
            yield f"{slot.name} is gone without a mark"
    for slot in new:
        if slot.stored_name not in before and slot.style in {"required", "varying"}:
            yield f"{slot.name} is new and has no constant default"


def _shares_a_place(release: Release) -> bool:
    return any({"Address", "Plan"} <= {*slot.types} for slot in release.slots())


def _choices(old: Release, new: Release) -> Iterator[tuple[str, set[str], set[str]]]:
    """Yield what the machine, the enum and each slot can hold, before and after."""
    retired = {slot.name for slot in new.slots() if slot.retired}
    before, after = _places(old, retired), _places(new, retired)
    for place in sorted(before.keys() & after.keys()):
        yield place, before[place], after[place]


def _places(release: Release, retired: set[str]) -> dict[str, set[str]]:
    records = release.records
    tags = {role: it.tag or it.name for role, it in records.items() if role not in SOLE_CLASSES}
    owners = {role: it.fields for role, it in records.items()} | release.commands
    owners |= {"Shop": release.attributes, "key": release.key}
    places = {
        f"{owner}.{slot.name}": {tags.get(each, each) for each in slot.types}
        for owner, slots in owners.items()
        for slot in slots
    }
    attributes = [it for it in release.attributes if not it.retired and it.name not in retired]
    places["Shop"] = {slot.stored_name for slot in attributes}
    places["Plan"] = {f"{plan.stored_name} = {plan.value}" for plan in release.plans}
    return places
