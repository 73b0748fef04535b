"""``mosaik query`` and ``mosaik execute``, called in this process against an embedded member."""

import asyncio
import json
import sys
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from uuid import UUID, uuid4

import attrs
import pydantic
import pytest

from mosaik import Credential, Machine, PeerId, Rejected, command, query
from mosaik.cli import main
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import Members

Run = Callable[..., Awaitable[str]]


class Order(pydantic.BaseModel):
    count: pydantic.PositiveInt
    id: UUID = pydantic.Field(default_factory=uuid4)


class Size(Enum):
    LARGE = "large"


@dataclass
class Parcel:
    size: Size
    due: datetime
    courier: PeerId


class Deposit(pydantic.BaseModel):
    memo: bytes = pydantic.Field(default=b"", alias="Memo")


class Withdrawal(Deposit):
    pass


@attrs.frozen
class Line:
    _sku: str = attrs.field(converter=str.upper)  # type: ignore[misc]
    count: int = attrs.field(validator=attrs.validators.gt(0))
    payment: Deposit | Withdrawal


class Shop(Machine, name="shop"):
    orders: deque[Order] = deque()

    @command
    def buy(self, order: Order, *, price: Decimal = Decimal(1)) -> Decimal:
        if order.count > 9:
            raise Rejected("sold out")
        self.orders.append(order)
        return price * order.count

    @command(name="refuse")
    def decline(self, reason: str) -> None:
        raise Rejected(reason)

    @query
    def weigh(self, parcel: Parcel) -> tuple[Parcel, float]:
        return parcel, float("inf")

    @query
    def history(self) -> deque[Order]:
        return self.orders

    @query
    def echo(self, line: Line) -> tuple[Line, str]:
        return line, repr(line.payment)

    @query
    def grid(self) -> dict[tuple[int, int], str]:
        return {(1, 2): "a"}


@pytest.fixture
async def run(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    members: Members,
) -> Run:
    async def run(*arguments: str, status: int = 0) -> str:
        line = [*arguments, "--group", "shop"]
        assert await asyncio.to_thread(main, line) == status, capsys.readouterr()
        return capsys.readouterr()[1 if status else 0]

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "shop", sys.modules[__name__])
    KEY.write_file("shop.key")
    member = await members.add(OVER_TLS)
    Path("mosaik.toml").write_text(
        f'[network]\nname = "app"\nlisten = "{member.addresses[0]}"\n'
        '[groups.shop]\nkey_file = "shop.key"\nmachine = "shop:Shop"\n'
    )
    await member.start(machine=Shop)
    return run


async def test_calls_take_typed_arguments_and_print_json(run: Run) -> None:
    assert await run("execute", "buy", '{"order": {"count": 3}, "price": 0.1}') == '"0.3"\n'
    (order,) = json.loads(await run("query", "history"))
    assert order["count"] == 3
    assert str(UUID(order["id"])) == order["id"]
    assert json.loads(await run("query", "grid")) == "{(1, 2): 'a'}"
    parcel = {"size": "large", "due": "2031-05-04T12:00:00Z", "courier": "ab" * 32}
    printed = await run("query", "weigh", json.dumps({"parcel": parcel}), "--json")
    assert printed == json.dumps([parcel, "Infinity"]) + "\n"
    malformed = json.dumps({"parcel": {**parcel, "courier": "abab"}})
    assert "64 hexadecimal digits" in await run("query", "weigh", malformed, status=2)


async def test_execute_of_a_failing_command_says_that_it_had_no_effect(run: Run) -> None:
    printed = await run("execute", "buy", '{"order": {"count": 1}, "price": "sNaN"}', status=1)
    assert "buy failed on the leader" in printed
    assert ", in buy\n" in printed
    assert "had no effect: InvalidOperation" in printed
    assert json.loads(await run("query", "history")) == []


@pytest.mark.slow
async def test_renamed_command_has_both_names_and_its_error_is_escaped(run: Run) -> None:
    for name in "refuse", "decline":
        printed = await run("execute", name, json.dumps({"reason": "a\x1b]0;b\x07\x9b"}), status=1)
        assert r"a\x1b]0;b\x07\x9b" in printed
    await run("key", "issue", "web", "--role=write", "--output=web.key", "--allow=decline,grid")
    assert Credential.from_file("web.key").allow == ("grid", "refuse")


@pytest.mark.slow
async def test_execute_with_the_same_idempotency_key_applies_once(run: Run) -> None:
    arguments = json.dumps({"order": {"count": 2, "id": str(uuid4())}})
    for _ in range(2):
        assert await run("execute", "buy", arguments, "--idempotency-key", "k") == '"2"\n'
    assert len(json.loads(await run("query", "history"))) == 1
    scope = "--idempotency-scope", "ann"
    for _ in range(2):
        await run("execute", "buy", arguments, "--idempotency-key", "k", *scope)
    assert "needs --idempotency-key" in await run("execute", "buy", arguments, *scope, status=2)
    assert len(json.loads(await run("query", "history"))) == 2


@pytest.mark.slow
async def test_invalid_or_rejected_call_says_why_and_changes_nothing(run: Run) -> None:
    for name, arguments, status, message in [
        ("history", "{}", 2, "use `mosaik query history`"),
        ("bye", "{}", 2, "buy"),
        ("buy", "{}", 2, "takes a JSON object with: order, price"),
        ("buy", "[1]", 2, "Expected `object`"),
        ("buy", '{"order": {"count": 1}, "prize": 2}', 2, "prize"),
        ("buy", '{"order": {"count": 1}, "price": "x"}', 2, "price: Invalid decimal"),
        ("buy", '{"order": {"count": -1}}', 2, "greater than 0"),
        ("buy", '{"order": {"count": 10}}', 1, "sold out"),
    ]:
        assert message in await run("execute", name, arguments, status=status)
    assert await run("query", "history") == "[]\n"


@pytest.mark.slow
async def test_arguments_are_built_by_their_constructors_with_tags_and_base64(run: Run) -> None:
    line = {"_sku": "tea", "count": 1, "payment": {"_type": "Withdrawal", "memo": "YQ=="}}
    assert json.loads(await run("query", "echo", json.dumps({"line": line}))) == [
        {"_sku": "TEA", "count": 1, "payment": {"memo": "YQ=="}},
        "Withdrawal(memo=b'a')",
    ]
    negative = json.dumps({"line": {**line, "count": -1}})
    assert "must be > 0" in await run("query", "echo", negative, status=2)
    misspelt = '{"order": {"count": 1, "idd": 2}}'
    assert "unknown field `idd`" in await run("execute", "buy", misspelt, status=2)
