"""A client sends no call whose arguments or result the member's code would read as other values.

Rollouts run in the simulator, which repeats the timing of calls and restarts exactly.
"""

import pytest

from mosaik.errors import GroupMismatch, VersionNotInForce
from tests.groups.upgrades.rollout import rollout
from tests.machines.schema.calls.support import release
from tests.machines.schema.sized_releases import large_release

SOURCE = """
Speed = enum.Enum("Speed", "SLOW FAST")
@dataclass
class Summary:
    total: int = 0
class Shop(Machine, name="shop"):
    paid: int = 0
    @command
    def pay(self, cents: int) -> int:
        self.paid += cents
        return cents
    @query
    def summary(self) -> Summary:
        return Summary(self.paid)
    @query
    def name_of(self, speed: Speed) -> str:
        return speed.name
    @query
    def paid_so_far(self) -> int:
        return self.paid
"""
OLD = release(SOURCE)
ANOTHER_ENUM = ('"Speed", "SLOW FAST"', '"Priority", "HIGH LOW"')
#: An edit that no member refuses, and the query that it breaks for older clients.
EDITS = {
    "another enum": (ANOTHER_ENUM, OLD.Shop.name_of(OLD.Speed.SLOW)),
    "renumbered": (("SLOW FAST", "FAST SLOW"), OLD.Shop.name_of(OLD.Speed.SLOW)),
    "renamed field": (("total:", "amount:"), OLD.Shop.summary()),
    "retyped field": (("total: int", "total: float"), OLD.Shop.summary()),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", EDITS)
@pytest.mark.parametrize("members", [1, 3])
def test_edited_query_of_an_old_client_is_served_by_old_code_or_refused(
    name: str, members: int
) -> None:
    edit, query = EDITS[name]
    with rollout(OLD) as group:
        group.deploy(release(SOURCE, edit), *group.nodes[:members], leader=group.nodes[0])
        client = group.client(OLD)
        assert group.execute(client, OLD.Shop.pay(700)) == [700]
        if members == len(group.nodes):
            with pytest.raises(VersionNotInForce, match=r"the query Shop\.|Summary\.total"):
                client.run(lambda it: it.query(query))
        else:  # A member with the old code serves it.
            assert client.run(lambda it: it.query(query)) in ("SLOW", OLD.Summary(700))
        assert client.run(lambda it: it.query(OLD.Shop.paid_so_far())) == 700


def test_command_whose_result_was_retyped_since_is_not_sent() -> None:
    new = release(SOURCE, ("cents: int) -> int", "cents: int) -> str"))
    with rollout(new) as group:
        client = group.client(OLD)
        (refused,) = group.execute(client, OLD.Shop.pay(700))
        assert isinstance(refused, VersionNotInForce)
        assert "the result of command Shop.pay" in str(refused)
        assert client.run(lambda it: it.query(OLD.Shop.paid_so_far())) == 0


@pytest.mark.slow
def test_client_whose_command_takes_another_enum_is_refused() -> None:
    taken = ("cents: int", "cents: int, speed: Speed")
    with rollout(release(SOURCE, taken)) as group:
        client = group.client(release(SOURCE, taken, ANOTHER_ENUM))
        with pytest.raises(GroupMismatch, match=r"holds Speed\.SLOW would run with Priority\.HIGH"):
            client.run(lambda it: it.connect())


@pytest.mark.slow
def test_large_description_reaches_members_clients_and_snapshots() -> None:
    code = large_release(740)
    with rollout(code) as group:
        cluster, leader = group.cluster, group.cluster.leader
        client = group.client(code)
        assert group.execute(client, code.Shop.pay()) == [None]
        cluster.run(leader, cluster.group(leader).snapshot())
        group.deploy(code, leader, leader=leader)
        assert group.execute(leader, code.Shop.pay()) == [None]
