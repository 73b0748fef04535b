"""Shops with the records and the index that a test needs."""

from mosaik.testing import MachineHarness
from tests.groups.upgrades.releases import release

IMPORTS = "from enum", "import typing, msgspec, pydantic\nfrom decimal import Decimal\nfrom enum"
DATACLASS = "@dataclass\nclass Owner"


def owner(*lines, head=DATACLASS):
    body = "".join(f"    {line}\n" for line in lines)
    return "class Plan(", f"{head}:\n{body}\nclass Plan("


def harness_with(*edits):
    """Return a harness, and a function that runs a statement in it and returns the index's keys."""
    shop = release(IMPORTS, *edits)
    harness = MachineHarness(shop)

    def keys_after(statement):
        harness.execute(shop.run(statement))
        return [*harness.machine.by]

    return harness, keys_after
