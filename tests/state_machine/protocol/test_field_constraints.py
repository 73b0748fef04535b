"""Constraints on the fields of records hold for new calls, and for nothing that is stored."""

from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict

import attrs
import msgspec
import pytest
from annotated_types import Gt, Len, MultipleOf, Predicate, Timezone
from pydantic import AfterValidator, AwareDatetime, BaseModel, Field, PositiveInt, SecretStr

from mosaik import CommandFailed, Machine, TaskRun, command, query, task
from mosaik.errors import CodecError
from mosaik.machines import Map
from mosaik.protocol.calls import command_codec
from mosaik.state_machine.protocol.field_constraints import constraint_check
from mosaik.testing import MachineHarness
from tests.support.members import SERVING

Amount = Annotated[int, Field(gt=0)]
NAIVE = datetime(2027, 1, 1)  # noqa: DTZ001
AWARE = NAIVE.replace(tzinfo=UTC)


@dataclass(frozen=True)
class Payment:
    amount: Amount


@dataclass(frozen=True)
class Refund:
    amount: int


@dataclass
class Box[T]:
    item: T


@dataclass
class Tree:
    amount: Amount
    children: list[Tree] = field(default_factory=list)


@dataclass
class WithFieldDefault:
    amount: int = Field(gt=0)


@dataclass
class WithDefaults:
    amount: Amount = 0
    tags: Annotated[list[str], Len(1)] = field(default_factory=list)


@attrs.define
class Defined:
    amount: Amount


class Packed(msgspec.Struct):
    amount: Amount


class Named(NamedTuple):
    amount: Amount


class Typed(TypedDict):
    amount: NotRequired[Amount]


class Model(BaseModel):
    payment: Payment


class Checked(BaseModel):
    amounts: list[Amount]


type Payments = Payment | list[list[Payment]]


def machine_that_takes(of):
    def show(self, value) -> str:
        return repr(value)

    show.__annotations__ = {"value": of, "return": str}
    return type(Machine)("Echo", (Machine,), {"show": command(show)}, name="echo")


def boxed(of, valid, invalid):
    return Box[of], Box(valid), Box(invalid)


@pytest.mark.parametrize(
    ("of", "valid", "invalid"),
    [
        *((cls, cls(1), cls(0)) for cls in (Payment, Defined, Packed, Named, WithFieldDefault)),
        (Typed, {}, {"amount": 0}),
        (Model, Model(payment=Payment(1)), Model(payment=Payment(0))),
        (Tree, Tree(1, [Tree(1)]), Tree(1, [Tree(1, [Tree(0)])])),
        (WithDefaults, WithDefaults(), WithDefaults(-1)),
        (Payment | Refund | None, Refund(0), Payment(0)),
        (Payments, [[Payment(1)]], [[Payment(0)]]),
        (deque[Payment], deque([Payment(1)]), deque([Payment(1), Payment(0)])),
        (dict[str, Payment], {"a": Payment(1)}, {"a": Payment(0)}),
        (frozenset[Payment] | None, None, frozenset([Payment(0)])),
        (tuple[Refund, Payment], (Refund(0), Payment(1)), (Refund(1), Payment(0))),
        boxed(dict[PositiveInt, int], {1: 0}, {0: 1}),
        boxed(tuple[Amount, ...], (1, 1), (1, 0)),
        boxed(Annotated[int | None, Gt(0)], None, 0),
        boxed(Amount | str, "", 0),
        boxed(Annotated[str, Len(3)] | int | None, 0, "a"),
        boxed(Annotated[Decimal, Field(gt=0)], Decimal("0.01"), Decimal(0)),
        boxed(Annotated[Decimal, Field(decimal_places=2)], Decimal("0.01"), Decimal("0.001")),
        boxed(Annotated[float, MultipleOf(0.1)], 0.3, 0.35),
        boxed(Annotated[list[Amount], Field(max_length=1)], [1], [1, 1]),
        boxed(Annotated[list[Amount], Field(max_length=1)], [], [0]),
        boxed(Annotated[str, Field(pattern="^a")], "ab", "ba"),
        boxed(Annotated[str, Predicate(str.islower)], "a", "A"),
        boxed(Annotated[str, AfterValidator(str.lower)], "a", "A"),
        boxed(Annotated[SecretStr, Field(min_length=2)], SecretStr("ab"), SecretStr("a")),
        boxed(Annotated[datetime, Timezone(...)], AWARE, NAIVE),
        boxed(AwareDatetime | None, AWARE, NAIVE),
    ],
    ids=count(),
)
def test_constraint_within_a_record_is_enforced(of, valid, invalid):
    machine = machine_that_takes(of)
    harness = MachineHarness(machine)
    assert harness.execute(machine.show(valid)) == repr(valid)
    with pytest.raises(CodecError, match=r"\w\.\w+\S* does not satisfy"):
        harness.execute(machine.show(invalid))


def test_validator_that_a_model_has_run_does_not_run_again():
    class Order(BaseModel):
        box: Box[Annotated[str, AfterValidator(lambda text: f"#{text}")]]

    machine, order = machine_that_takes(Order), Order.model_validate({"box": {"item": "a"}})
    assert MachineHarness(machine).execute(machine.show(order)) == "Order(box=Box(item='#a'))"


def test_value_may_meet_any_member_of_a_union():
    check = constraint_check(Amount | Literal[-1])
    check(-1)
    with pytest.raises(CodecError):
        check(-2)


@pytest.mark.parametrize("of", [Refund, Amount, list[Amount], Checked])
def test_call_whose_constraints_are_already_checked_needs_no_check(of):
    assert constraint_check(machine_that_takes(of).show) is None


@task
async def transfer(run: TaskRun, payment: Payment) -> None: ...


class Bank(Machine, name="bank", tasks=[transfer]):
    payments: list[Payment] = []

    @command
    def pay(self, payment: Payment) -> None:
        self.payments.append(payment)

    @command
    def store(self, amount: int) -> None:
        self.pay(Payment(amount))

    @command
    def pay_later(self, amount: int) -> None:
        self.schedule(Bank.pay(Payment(amount)), after=1, key="pay")

    @command
    def enqueue(self, amount: int) -> None:
        transfer.enqueue(Payment(amount))

    @query
    def has(self, payment: Payment) -> bool:
        return payment in self.payments

    @query
    def everything(self) -> list[Payment]:
        return self.payments


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
async def test_caller_is_refused_and_nothing_is_applied(members, is_client):
    member = await members.start(SERVING, machine=Bank)
    async with member.client(Bank()) as client:
        handle = client if is_client else member.group
        refusal = r"Payment\.amount does not satisfy Gt\(gt=0\)"
        with pytest.raises(CodecError, match=refusal):
            await handle.execute(Bank.pay(Payment(-50)))
        with pytest.raises(CodecError, match=refusal):
            await handle.execute_many([Bank.pay(Payment(1)), Bank.pay(Payment(-50))])
        with pytest.raises(CodecError, match=refusal):
            await handle.query(Bank.has(Payment(-50)))
        assert await handle.query(Bank.everything()) == []


async def test_leader_refuses_the_call_of_a_client_that_does_not_check(members, monkeypatch):
    member = await members.start(SERVING, machine=Bank)
    monkeypatch.setattr(command_codec, "constraint_check", lambda _: None)
    async with member.client(Bank()) as client:
        with pytest.raises(CommandFailed, match="does not satisfy"):
            await client.execute(Bank.pay(Payment(-50)))
        assert await client.query(Bank.everything()) == []


@pytest.mark.parametrize("call", [Bank.pay_later, Bank.enqueue])
def test_new_timer_or_task_is_checked(call):
    with pytest.raises(CodecError, match="does not satisfy"):
        MachineHarness(Bank).execute(call(-50))


def test_stored_value_and_stored_timer_are_not_checked(monkeypatch):
    bank = MachineHarness(Bank)
    bank.execute(Bank.store(-1))
    with monkeypatch.context() as patch:
        patch.setattr(bank._runner.definition, "check_command", None)
        bank.execute(Bank.pay_later(-2))
    bank.restart()
    bank.advance(1)
    assert bank.query(Bank.everything()) == [Payment(-1), Payment(-2)]


def test_sender_checks_the_command_of_a_plain_state_machine():
    payments = MachineHarness(lambda: Map(str, Payment))
    payments.execute(Map.Insert("a", Payment(1)))
    with pytest.raises(CodecError, match="does not satisfy"):
        payments.execute(Map.Insert("a", Payment(0)))
