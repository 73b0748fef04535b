"""Draw the commands of a chain, and build them with the code of a caller."""

import json
from random import Random
from typing import Any, Final

from tests.groups.upgrades.chains.application import Application
from tests.groups.upgrades.chains.edits import draw_value
from tests.groups.upgrades.chains.model import NEVER, Call, Model, mentions
from tests.groups.upgrades.chains.release import Plain, Release, Slot, type_of

#: The delays of the timers that fire, in seconds.
DELAYS: Final = (2, 15, 30)
_WEIGHTS: Final = {
    "store": 2,
    "change": 1,
    "assign": 2,
    "typed": 2,
    "later": 2,
    "credit": 1,
    "remember": 1,
}


def draw_call(
    rng: Random, tag: str, code: Release, old: Release, new: Release, model: Model
) -> Call:
    """Draw a call that ``code`` might send during the rollout from ``old`` to ``new``."""
    retired = {slot.name for slot in new.slots() if slot.retired}
    usable = {slot.name for slot in new.slots()} - retired
    added = new.features() - old.features()

    def value(slot: Slot) -> Plain:
        drawn = draw_value(rng, code, slot.types)
        return record(drawn["@"]) if type_of(drawn) in code.records else drawn

    def some(slots: list[Slot]) -> dict[str, Plain]:
        optional = [it for it in slots if it.name in usable and rng.random() < 0.5]
        return {it.name: value(it) for it in slots if it.style == "required" or it in optional}

    def one(slots: list[Slot]) -> dict[str, Plain]:
        slots = [slot for slot in slots if slot.name in usable]
        edited = [it for it in slots if any(f"{it.name}: {each}" in added for each in it.types)]
        slot = rng.choice([*slots, *edited * 3])
        return {slot.name: value(slot)}

    def record(role: str) -> Plain:
        return {"@": role} | some(code.records[role].fields)

    kind = rng.choices([*_WEIGHTS], [*_WEIGHTS.values()])[0]
    if kind == "remember":
        return Call(tag, kind)
    if kind == "credit":
        return Call(tag, kind, values=some(code.key))
    if kind == "assign":
        return Call(tag, kind, values=one(code.attributes))
    if kind == "change" and model.orders:
        return Call(tag, kind, rng.choice([*model.orders]), one(code.records["Order"].fields))
    if kind in {"store", "change"}:
        return Call(tag, "store", f"order{rng.randrange(8)}", {"order": record("Order")})
    name = rng.choice([*code.commands])
    values = {"item": record("Item")} | some(code.commands[name])
    # A timer for a command that only one of the releases has would stop the rollout.
    if kind == "later" and name in old.commands.keys() & new.commands.keys():
        return Call(tag, kind, name, values, rng.choice((*DELAYS, NEVER)))
    values = {slot.name: slot.default for slot in code.commands[name]} | values
    return Call(tag, name, values=values | {"item": code.complete(values["item"])})


def encode(call: Call, application: Application, model: Model) -> Any:
    """Return the command for a call."""
    build, values = getattr(application.shop, call.command), call.values
    uses = sorted({*mentions(values), *call.edited_command})
    match call.command:
        case "store":
            return build(call.tag, call.target, json.dumps(values["order"]), uses)
        case "change" | "assign":
            ((name, value),) = values.items()
            key = [call.target] if call.command == "change" else []
            return build(call.tag, *key, name, json.dumps(value), uses)
        case "credit":
            return build(call.tag, json.dumps(values), uses)
        case "remember" | "audit":
            return build(call.tag)
        case "later":
            return build(call.tag, call.target, call.after, json.dumps(values), uses)
        case "forget":
            return build(call.tag, call.target)
        case _:
            return build(call.tag, **application.build(model.arguments(call, application.release)))
