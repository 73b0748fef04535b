"""Stored values keep their class while classes are renamed, and while similar ones are added."""

import pytest

from mosaik.errors import ConfigError
from mosaik.testing import MachineHarness
from tests.groups.upgrades.class_edits import status, with_class
from tests.groups.upgrades.harness_calls import Harness, read, run
from tests.groups.upgrades.releases import attribute, release

SALE, TIER = ("Order", "Sale"), ("Plan", "Tier")
REFUND = with_class("@dataclass\nclass Refund:\n    cents: int", "refunds: list[Refund] = []")
SHIPPING = with_class("Shipping = Enum('Shipping', 'FREE FAST')", "ways: list[Shipping] = []")
PLANS = (
    ("import deque", "import defaultdict, deque"),
    ("cents: int", "cents: int = 0"),
    attribute("plans: dict[Plan, Plan] = {}"),
    attribute("seen: set[tuple[Plan, int]] = set()"),
    attribute("sums: defaultdict[str, Order] = defaultdict(Order)"),
)
STORE_PLANS = "self.plans[Plan.FREE] = Plan.FREE; self.seen.add((Plan.FREE, 1)); self.sums['a']"


@pytest.mark.slow
@pytest.mark.parametrize("members", [("NEW", "PAID"), ("OPEN", "PAID")])
def test_enum_is_read_after_another_one_of_its_name_is_added(members: tuple[str, str]) -> None:
    first, both = status("A", "OPEN", "DONE"), status("B", *members)
    harness: Harness = MachineHarness(release(*first))
    run(harness, "self.of_A['before'] = A.Status.OPEN")
    harness.restart(code := release(*first, *both), rollout=True)
    run(harness, "self.of_A['during'] = A.Status.OPEN")
    harness.upgrade()
    harness.restart(code)
    assert read(harness, "[it is A.Status.OPEN for it in self.of_A.values()]") == "[True, True]"


def test_enum_may_gain_a_member_while_another_one_of_its_name_is_added() -> None:
    harness: Harness = MachineHarness(release(*status("A", "OPEN", "DONE")))
    run(harness, "self.of_A['a'] = A.Status.OPEN")
    harness.restart(release(*status("A", "OPEN", "DONE", "LOST"), *status("B", "OPEN")))
    assert read(harness, "self.of_A['a'] is A.Status.OPEN") == "True"


@pytest.mark.slow
def test_renamed_classes_are_read_in_keys_and_factories_beside_similar_ones() -> None:
    harness: Harness = MachineHarness(release(*PLANS))
    run(harness, STORE_PLANS)
    harness.restart(release(*PLANS, TIER, SALE))
    reused = *PLANS, TIER, SALE, *SHIPPING, ("Shipping", "Plan")
    with pytest.raises(ConfigError, match='__tag__ = "Plan2"'):
        harness.restart(release(*reused))
    harness.restart(release(*reused, ("FAST')", "FAST'); Plan.__tag__ = 'Plan2'")))
    stored = "[*self.plans.items(), *self.seen] == [(Tier.FREE,) * 2, (Tier.FREE, 1)]"
    assert read(harness, stored) == "True"
    assert read(harness, "self.plans[Tier.FREE].name, (Tier.FREE, 1) in self.seen") == (
        "('FREE', True)"
    )
    assert read(harness, "[*self.sums], self.sums['b']") == "(['a'], Sale(cents=0))"


def test_enum_is_renamed_although_another_one_has_its_member() -> None:
    harness: Harness = MachineHarness(release(*PLANS, *SHIPPING))
    run(harness, STORE_PLANS)
    harness.restart(release(*PLANS, *SHIPPING, TIER), rollout=True)
    assert read(harness, "self.plans[Tier.FREE] is Tier.FREE") == "True"


def test_rename_that_was_rolled_back_leaves_nothing_in_the_rows() -> None:
    harness: Harness = MachineHarness(release())
    harness.restart(release(SALE), rollout=True)
    run(harness, "self.orders['a'] = Sale(1)")
    harness.restart(release(*REFUND))
    assert read(harness, "self.orders['a']") == "Order(cents=1)"
