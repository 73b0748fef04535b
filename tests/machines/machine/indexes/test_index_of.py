"""Declaring and using an `IndexOf`."""

import copy
import pickle
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Generic, TypeVar

import pytest

from mosaik import (
    ConfigError,
    DuplicateKey,
    IndexOf,
    Machine,
    Rejected,
    Retired,
    Table,
    command,
    query,
)
from mosaik.state_machine.values import keys
from mosaik.testing import MachineHarness, check_machine
from tests.groups.upgrades.releases import attribute, field, release, version

T = TypeVar("T")
UNIQUE = "by: Annotated[Table[int, str], IndexOf('orders', 'cents', unique=True)]"


@dataclass
class User:
    email: str


class Users(Machine, name="users"):
    users: dict[int, User] = {0: User("root")}
    by_email: Annotated[Table[str, int], IndexOf("users", "email", unique=True)]

    @command
    def put(self, key: int, email: str) -> None:
        self.users[key] = User(email)

    @command
    def put_new(self, emails: list[str]) -> Table[str, int]:
        for email in emails:
            with suppress(DuplicateKey):
                self.put(len(self.users), email)
        return self.by_email

    @query
    def find(self, email: str) -> int | None:
        return self.by_email.get(email)


def test_duplicate_rejects_the_command_and_names_both_keys() -> None:
    harness = MachineHarness(Users)
    with pytest.raises(DuplicateKey, match=r"users\[0\] and users\[1\] both have 'root'") as raised:
        harness.execute(Users.put(1, "root"))
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.index, error.value, error.keys) == ("by_email", "root", (0, 1))
    assert [*harness.machine.users] == [0]


def test_duplicate_of_an_inner_call_can_be_caught() -> None:
    harness = MachineHarness(Users)
    assert harness.execute(Users.put_new(["a", "root", "a", "b"])) == {"root": 0, "a": 1, "b": 2}


def test_machine_without_a_group_has_its_index_also_as_a_copy() -> None:
    assert Users().query(Users.find("root")) == 0
    harness = MachineHarness(Users)
    for plain in Users(), copy.deepcopy(harness.machine):
        plain.put(1, "a")
        assert plain.by_email == {"root": 0, "a": 1}
        assert plain.query(Users.find("a")) == 1
        with pytest.raises(ConfigError, match="is an index"):
            plain.by_email["b"] = 2
        with pytest.raises(ConfigError, match="is an index"):
            plain.by_email = Table()
        plain.users[2] = User("a")
        with pytest.raises(DuplicateKey):
            plain.find("a")


class Editing(Users):
    edits: list[int] = []

    @command
    def edit(self, emails: dict[int, str], *, rejects: bool = False) -> None:
        for key, email in emails.items():
            self.edits.append(key)
            self.users[key].email = email
        if rejects:
            raise Rejected(self.edits)


def test_plain_instance_refuses_a_duplicate_and_undoes_the_command() -> None:
    plain = Editing()
    with pytest.raises(DuplicateKey, match=r"users\[0\] and users\[1\] both have 'root'"):
        plain.put(1, "root")
    plain.put(1, "a")
    record = plain.users[1]
    with pytest.raises(DuplicateKey):
        plain.edit({1: "root"})
    assert (plain.users, plain.edits) == ({0: User("root"), 1: User("a")}, [])
    assert plain.users[1] is record


def test_plain_instance_keeps_no_duplicate_of_a_rejected_command() -> None:
    plain = Editing()
    plain.put(1, "a")
    assert plain.edits == []
    with pytest.raises(Rejected) as raised:
        plain.edit({1: "root"}, rejects=True)
    assert raised.value.args == ([1],)
    assert plain.by_email == {"root": 0, "a": 1}
    assert plain.edits == []


def test_plain_instance_passes_on_a_frozen_rejection_and_undoes_the_command() -> None:
    @dataclass(frozen=True)
    class Refused(Rejected):
        key: int

    class Refusing(Users, rejections=[Refused]):
        @command
        def refuse(self, key: int) -> None:
            self.users[key] = User("root")
            raise Refused(key)

        @command
        def forgive(self) -> int:
            try:
                self.refuse(1)
            except Refused as refused:
                return refused.key
            return 0

    plain = Refusing()
    with pytest.raises(Refused):
        plain.refuse(1)
    assert plain.forgive() == MachineHarness(Refusing).execute(Refusing.forgive()) == 1
    assert plain.users == {0: User("root")}


def test_plain_instance_accepts_what_a_group_accepts() -> None:
    plain = Editing()
    assert plain.put_new(["a", "root", "a", "b"]) == {"root": 0, "a": 1, "b": 2}
    plain.edit({1: "b", 2: "a"})
    assert plain.by_email == {"root": 0, "a": 2, "b": 1}


def test_plain_instance_ignores_a_retired_unique_index() -> None:
    class Lenient(Machine, name="users", version=2):
        users: dict[int, User] = {0: User("root")}
        by_email: Annotated[Table[str, int], IndexOf("users", "email", unique=True), Retired(2)]

        @command
        def put(self, key: int, email: str) -> None:
            self.users[key] = User(email)

    (plain := Lenient()).put(1, "root")
    assert len(plain.users) == 2


@pytest.mark.slow
def test_check_machine_passes_a_machine_with_an_index() -> None:
    check_machine(Users, invariant=lambda it: len(it.by_email) == len(it.users), examples=5)


def test_write_to_an_index_fails_the_command() -> None:
    shop = release(attribute(UNIQUE))
    harness: Any = MachineHarness(shop)
    harness.execute(shop.run("self.orders['a'] = Order(1)"))
    methods = (
        "clear()",
        "pop(1)",
        "popitem()",
        "delete_range(limit=1)",
        "update({2: 'a'})",
        "setdefault(2)",
        "__delitem__(1)",
    )
    for write in ("[1] = 'b'", " = {}", *(f".{each}" for each in methods)):
        with pytest.raises(ConfigError, match=r"Shop\.by is an index"):
            harness.execute(shop.run(f"self.by{write}"))


@pytest.mark.parametrize(
    ("declaration", "message"),
    [
        ("Annotated[Table[int, str], IndexOf('order', 'cents')]", "There are: limit, orders"),
        ("Annotated[Table[int, str], IndexOf('orders', 'cent')]", "no field. There are: cents"),
        ("Annotated[Table[int, str], IndexOf('orders', 'cents')]", r"\[tuple\[int, str\], str\]"),
        ("Annotated[Table[int, Order], IndexOf('orders', 'cents', unique=True)]", r"\[int, str\]"),
        ("Annotated[Table[int, str], IndexOf('orders', 'tags')]", "cannot be a key"),
        ("Annotated[Table[int, str], IndexOf('orders', 'fax')]", "remove the index"),
        ("Annotated[Table[int, str], IndexOf('limit', 'cents')]", "must be a dict or Table"),
        ("Annotated[Table[int, str], IndexOf('orders', len)]", "takes the names"),
        ("Annotated[Table[int, str], IndexOf]", "of its own"),
        ("Annotated[dict[int, str], IndexOf('orders', 'cents')] = {}", "of its own"),
        ("list[Annotated[Table[int, str], IndexOf('orders', 'cents')]] = []", "of its own"),
        ("Table[int, str] = IndexOf('orders', 'cents')", "of its own"),
    ],
)
def test_mistaken_index_is_refused_with_the_class(declaration: str, message: str) -> None:
    fields = field("fax: Annotated[int, Retired(2)] = 0"), field("tags: dict[str, str]")
    with pytest.raises(ConfigError, match=message):
        release(*fields, version(2), attribute(f"by: {declaration}"))


@pytest.mark.parametrize(
    "base", ["typing.TypedDict", "typing.NamedTuple", "msgspec.Struct", "pydantic.BaseModel"]
)
def test_index_reads_each_kind_of_record(base: str) -> None:
    index = "IndexOf('orders', 'plan', 'price', 'at', unique=True)"
    shop = release(
        attribute(f"by: Annotated[Table[tuple[Plan, Decimal, datetime], UUID], {index}]"),
        ("dict[str, Order] = {}", "Table[UUID, Order]"),
        ("@dataclass\nclass Order", f"import typing, msgspec, pydantic\nclass Order({base})"),
        ("from enum", "from decimal import Decimal\nfrom enum"),
        ("cents: int", "plan: Plan; price: Decimal | None; at: datetime"),
    )
    harness: Any = MachineHarness(shop)
    for key, price in (1, "Decimal(3)"), (2, "Decimal('9.9')"), (3, "None"), (1, "Decimal('10.1')"):
        order = f"Order(plan=Plan.PRO, price={price}, at=datetime.min)"
        harness.execute(shop.run(f"self.orders[UUID(int={key})] = {order}"))
    found = [(price, key.int) for (_, price, _), key in harness.machine.by.items()]
    assert found == [(Decimal("9.9"), 2), (Decimal("10.1"), 1)]


def test_index_of_a_generic_machine_is_checked_with_its_arguments() -> None:
    class Store(Machine, Generic[T], name="store"):
        items: dict[int, T] = {}
        by_email: Annotated[Table[str, int], IndexOf("items", "email", unique=True)]

    assert Store[User]().by_email == {}
    with pytest.raises(ConfigError, match="are all records"):
        Store[int]()


def test_entry_is_removed_although_its_time_has_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    shop = release(attribute(UNIQUE.replace("int", "datetime")), ("cents: int", "cents: datetime"))
    harness: Any = MachineHarness(shop)
    for day in 1, 2:
        harness.execute(shop.run(f"self.orders['{day}'] = Order(datetime(2040, 1, {day}))"))
    sort_key_of = keys._moment

    def under_new_rules(moment: datetime) -> bytes:
        return sort_key_of(moment + timedelta(days=1))

    monkeypatch.setattr(keys, "_moment", under_new_rules)
    harness.execute(shop.run("del self.orders['1']"))
    assert [*harness.machine.by.values()] == ["2"]


def test_loop_meets_a_record_once_although_its_body_moves_it_ahead() -> None:
    class Renaming(Users):
        @command
        def rename_all(self) -> None:
            for email, key in self.by_email.range(limit=5):
                self.put(key, f"z{email}")

    harness = MachineHarness(Renaming)
    harness.execute(Renaming.rename_all())
    assert harness.machine.by_email == {"zroot": 0}
