"""Members and clients from before and after a rename work together, also after a rollback.

Rollouts run in the simulator, which repeats the timing of calls and restarts exactly.
"""

from typing import Any

import pytest

from mosaik import IdempotencyConflict, Unknown
from mosaik.errors import ConfigError
from mosaik.machines.schema.calls.retired import recorded_calls
from mosaik.state_machine.protocol.internals import result_codec_of
from mosaik.testing import MachineHarness
from tests.client.processes import ClientProcess
from tests.groups.upgrades.rollout import UNTIL_TIMER, rollout
from tests.machines.schema.calls.support import release

SOURCE = """
from mosaik import IndexOf, StoredAs, Table

class Plan(enum.Enum):
    FREE = 1

@dataclass(frozen=True)
class Home:
    city: str = ""

class User(BaseModel):
    fax: str
    plan: Plan = Plan.FREE
    homes: list[Home | None] = [Home()]

class Shop(Machine, name="shop"):
    users: dict[int, User] = {}
    index: Annotated[Table[str, int], IndexOf("users", "fax", unique=True)]

    @command
    def add(self, who: User) -> User:
        self.users[len(self.users)] = who
        return who

    @command
    def later(self, text: str) -> None:
        self.schedule(Shop.add(make(text)), after=60, key=text)

    @query
    def find(self, who: User) -> User:
        return self.users[self.index[who.fax]]

def make(text):
    return User(fax=text)
"""
CLASSES = ("User", "Customer"), ("Home", "Address")
MARKED = (
    *CLASSES,
    ("(BaseModel):", "(BaseModel):\n    __tag__ = 'User'"),
    ("class Address:", "class Address:\n    __tag__ = 'Home'"),
    ("fax", "phone"),
    ("phone: str", "phone: Annotated[str, StoredAs('fax')]"),
    ("FREE", "BASIC"),
    ("BASIC = 1", "BASIC = 1; __stored_as__ = {'BASIC': 'FREE'}"),
    ("users", "customers"),
    ("dict[int, Customer]", "Annotated[dict[int, Customer], StoredAs('users')]"),
    ("who", "person"),
    ("person: Customer", "person: Annotated[Customer, StoredAs('who')]"),
)
OLD, NEW, UNMARKED = release(SOURCE), release(SOURCE, *MARKED), release(SOURCE, *CLASSES)


@pytest.mark.slow
@pytest.mark.parametrize("new", [NEW, UNMARKED], ids=["marked", "unmarked classes"])
def test_rename_keeps_results_keys_and_timers_through_a_rollout_and_back(new: Any) -> None:
    with rollout(OLD) as group:
        first, second, third = group.nodes
        code_of: dict[Any, Any] = dict.fromkeys(group.nodes, OLD)
        keys: list[str] = []
        for code, nodes, leader in (
            (new, [second], first),
            (new, [], second),
            (new, [first, third], second),
            (OLD, [first], second),
            (OLD, [second, third], first),
        ):
            group.deploy(code, *nodes, leader=leader)
            code_of |= dict.fromkeys(nodes, code)
            # A client finds a class only by its own tag.
            clients = {group.client(each): each for each in (OLD, NEW) if new is NEW}
            for caller, own in (code_of | clients).items():
                keys.append(str(len(keys)))
                for key in (keys[0], *keys[-6:]):
                    person = own.make(key)
                    assert group.execute(caller, own.Shop.add(person), key=key) == [person]
                (conflict,) = group.execute(caller, own.Shop.add(own.make("?")), key=keys[0])
                assert isinstance(conflict, IdempotencyConflict)
            for client, own in clients.items():
                assert find(client, own, keys[-1]) == own.make(keys[-1])
            if leader is second:
                assert group.execute(second, new.Shop.later("timer")) == [None]
        group.cluster.run_for(UNTIL_TIMER)
        assert find(group.client(OLD), OLD, "timer") == OLD.make("timer")


def find(client: ClientProcess, code: Any, text: str) -> Any:
    return client.run(lambda it: it.query(code.Shop.find(code.make(text))))


@pytest.mark.slow
def test_argument_that_is_added_with_a_tag_keeps_the_earlier_keys() -> None:
    added = ("StoredAs('who')])", "StoredAs('who')], to: Address = Address('Rome'))")
    new = release(SOURCE, *MARKED, added)
    with rollout(OLD) as group:
        first, second, third = group.nodes
        group.execute(first, OLD.Shop.add(OLD.make("a")), key="a")
        for nodes, leader in (([second], first), ([], second), ([first, third], second)):
            group.deploy(new, *nodes, leader=leader)
            assert group.execute(second, new.Shop.add(new.make("a")), key="a") == [new.make("a")]
        call = new.Shop.add(new.make("b"), new.Address("Oslo"))
        assert group.execute(first, call) == [new.make("b")]


def test_group_that_starts_with_a_tag_records_it() -> None:
    harness: Any = MachineHarness(NEW.Shop)
    harness.restart(NEW.Shop)
    calls = recorded_calls(harness.machine._mosaik_runner.spec)
    assert calls.parts["add.who"].members == {"class User"}


def test_result_does_not_become_another_class_with_its_fields() -> None:
    encoded = result_codec_of(OLD.Shop()).encode(OLD.Home("Rome"))
    codec = result_codec_of(UNMARKED.Shop())
    assert codec.decode(encoded) == Unknown("Home", {"city": "Rome"})


def test_result_with_the_former_name_of_a_stored_class_needs_another_tag() -> None:
    home = ("class Shop(", "@dataclass\nclass Home:\n    city: str\n\nclass Shop(")
    method = ("    @query", "    @command\n    def home(self) -> Home: return Home('')\n    @query")
    harness: Any = MachineHarness(OLD.Shop)
    with pytest.raises(ConfigError, match="same name, give that one another tag"):
        harness.restart(release(SOURCE, *CLASSES, home, method).Shop)
    new = release(
        SOURCE, *CLASSES, home, method, ("class Home:", 'class Home:\n    __tag__ = "Home2"')
    )
    harness.restart(new.Shop)
    assert harness.execute(new.Shop.home()) == new.Home("")
