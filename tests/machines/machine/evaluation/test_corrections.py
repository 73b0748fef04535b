"""Who may correct a row, and what a refusal shows."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, Any

import msgspec
import pytest
from pydantic import BaseModel, Field, PrivateAttr, SecretStr, field_validator

from mosaik import IndexOf, Machine, PermissionDenied, Rejected, Table, TaskRun, command, task
from mosaik.client.operator import fetch_rows
from mosaik.config import ClientsSection
from mosaik.encoding.codec import Codec
from mosaik.errors import AdminDisabled, CodecError, ConfigError, DuplicateKey, MosaikError
from mosaik.machines.key_value import KeyValue
from mosaik.machines.machine.evaluation import corrections
from mosaik.primitives.pack import Pack
from mosaik.protocol.clients.wire import Kind
from mosaik.protocol.operators.operations import PreviewCorrection
from mosaik.protocol.operators.row_messages import Edit
from tests.client.raw_links import ask, is_denial, raw_link
from tests.client.settings import serving_with
from tests.support.fakes import KEY
from tests.support.members import SERVING, Member, Members
from tests.support.probes import applier_of, machine_host_of

EDITS = '[{"attribute": "total", "key": null, "fields": {"": "7"}}]'
FORGED = corrections.Correct("why", msgspec.json.encode([None, EDITS]).decode())


class Login(BaseModel):
    password: SecretStr

    @field_validator("password", mode="before")
    @classmethod
    def _check(cls, value: object) -> object:
        raise ValueError(f"{value} is weak")


@task(attempts=1)
async def relay(run: TaskRun) -> Any:
    return FORGED


@dataclass
class User:
    email: str
    age: int

    def __post_init__(self) -> None:
        if self.age < 0:
            raise ValueError("age is negative")


class Bank(Machine, name="bank", tasks=[relay]):
    total: int = 0
    logins: dict[str, Login] = {}

    users: dict[int, User] = {1: User("a", 1), 2: User("b", 2)}
    by_email: Annotated[Table[str, int], IndexOf("users", "email", unique=True)]

    def on_correction(self, attribute: str, key: Any, before: Any, after: Any) -> None:
        if attribute == "users":
            if after is None:
                raise Rejected("users stay")
            self.total += after.age - before.age

    @command
    def by_timer(self) -> None:
        self.schedule(FORGED, after=0.0, key="timer")

    @command
    def by_task(self) -> None:
        relay.enqueue()


def rows_of(member: Member) -> Any:
    return machine_host_of(member.group).kind.rows(applier_of(member.group).context_at(0), 10)


async def total_after(path: str, members: Members) -> int:
    machine = Bank()
    member = await members.start(SERVING, machine=machine)
    proved = rows_of(member).correction("why", None, EDITS)
    calls: dict[str, Any] = {
        "proved": proved,
        "member": FORGED,
        "pack": Pack([msgspec.msgpack.encode(FORGED)]),
        "copied into a pack": Pack([msgspec.msgpack.encode(proved)]),
        "timer": Bank.by_timer(),
        "task": Bank.by_task(),
    }
    with suppress(MosaikError):
        await member.group.execute_many([FORGED] * 2 if path == "batch" else [calls[path]])
    await asyncio.sleep(2)
    return machine.total


@pytest.mark.slow
async def test_leader_runs_correction_with_a_proof(members: Members) -> None:
    assert await total_after("proved", members) == 7


@pytest.mark.slow
@pytest.mark.parametrize("path", ["member", "batch", "pack", "copied into a pack", "timer", "task"])
async def test_leader_refuses_correction_on_other_paths(path: str, members: Members) -> None:
    assert await total_after(path, members) == 0


@pytest.mark.parametrize("kind", [Kind.COMMAND, Kind.URGENT])
async def test_member_denies_a_correction_from_a_client(kind: Kind, members: Members) -> None:
    member = await members.start(SERVING, machine=Bank)
    call = msgspec.msgpack.encode(corrections.Correct("", ""))
    assert is_denial(await ask(await raw_link(member, Bank()), kind, call))


async def test_only_the_role_repair_previews_a_correction(members: Members) -> None:
    member = await members.start(SERVING, machine=Bank)
    async with member.operator(key=KEY.issue("ada", role="repair")) as operator:
        assert (await fetch_rows(operator, PreviewCorrection(EDITS))).changes
    async with member.operator(key=KEY.issue("repair.bob", role="operator")) as operator:
        with pytest.raises(PermissionDenied, match="needs the role repair"):
            await fetch_rows(operator, PreviewCorrection(EDITS))
    for limit in dict[str, Any](prefixes=["a"]), dict[str, Any](allow=["a"]):
        with pytest.raises(ConfigError, match="takes no"):
            KEY.issue("ada", role="repair", **limit)


def test_machine_of_the_etcd_port_cannot_decode_a_correction() -> None:
    with pytest.raises(CodecError):
        Codec[Any](KeyValue().command_type).decode(msgspec.msgpack.encode(FORGED))


async def test_refusal_withholds_the_text_of_a_validator_if_the_row_can_hold_a_secret(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=Bank)
    edit = Edit("logins", "a", {"": '{"password": "hunter2"}'})
    with pytest.raises(Rejected, match="may quote a secret") as raised:
        rows_of(member).preview(msgspec.json.encode([edit]).decode())
    assert "hunter2" not in str(raised.value)


class Person(BaseModel):
    name: str
    token: str = Field("default", exclude=True)


class Team(BaseModel):
    people: list[Person]
    pins: dict[str, str]

    @field_validator("pins")
    @classmethod
    def _hash(cls, pins: dict[str, str]) -> dict[str, str]:
        return {name: f"h({pin})" for name, pin in pins.items()}


class Teams(Machine, name="teams"):
    teams: dict[str, Team] = {}

    @command
    def found(self) -> None:
        self.teams["a"] = Team(
            people=[Person(name="ann", token="STORED")], pins={"x": "1", "y": "2"}
        )

    def on_correction(self, attribute: str, key: Any, before: Any, after: Any) -> None:
        if after.people[0].name == "broken":
            int(after.people[0].token)


async def test_correction_neither_changes_nor_shows_what_the_operator_did_not_name(
    members: Members,
) -> None:
    machine = Teams()
    member = await members.start(SERVING, machine=machine)
    await member.group.execute(Teams.found())

    async def change(path: str, value: str) -> None:
        text = msgspec.json.encode([Edit("teams", "a", {path: value})]).decode()
        await member.group.execute(rows_of(member).correction("why", None, text))

    refusals = {
        ("people", '[{"name": "bob"}]'): "lose their hidden parts",
        ("people.1.name", "bob"): "has 1 items",
        ("pins.x", "9"): "rewrites all of pins",
        ("people.0.name", "broken"): "may quote a secret",
    }
    for edit, reason in refusals.items():
        with pytest.raises(Rejected, match=reason) as raised:
            await change(*edit)
        assert "STORED" not in str(raised.value)
    await change("people.0.name", "bob")
    team = machine.teams["a"]
    assert (team.people[0].name, team.people[0].token) == ("bob", "STORED")
    assert team.pins == {"x": "h(1)", "y": "h(2)"}


def test_method_that_only_shares_the_name_of_the_hook_is_refused() -> None:
    def other(self: object, order: int) -> None: ...

    with pytest.raises(ConfigError, match="Rename it"):
        type("Old", (Machine,), {"on_correction": other})


async def test_correction_keeps_the_rules_of_the_machine(members: Members) -> None:
    machine = Bank()
    member = await members.start(SERVING, machine=machine)

    async def change(fields: dict[str, str] | None, expected: int | None = None) -> None:
        text = msgspec.json.encode([Edit("users", "1", fields)]).decode()
        await member.group.execute(rows_of(member).correction("why", expected, text))

    for fields, reason in ({"age": "x"}, "int"), ({"age": "-1"}, "negative"), (None, "users stay"):
        with pytest.raises(Rejected, match=reason):
            await change(fields)
    with pytest.raises(DuplicateKey):
        await change({"email": "b"})
    with pytest.raises(Rejected, match="has changed"):
        await change({"age": "5"}, expected=1)
    await change({"age": "5"})
    await change({"email": "c"})
    assert (machine.users[1], machine.total) == (User("c", 5), 4)
    assert dict(machine.by_email) == {"b": 2, "c": 1}


async def test_member_without_allow_admin_refuses_a_correction(members: Members) -> None:
    member = await members.start(serving_with(ClientsSection(allow_admin=False)), machine=Bank)
    async with member.operator() as operator:
        with pytest.raises(AdminDisabled):
            await fetch_rows(operator, PreviewCorrection(EDITS))


class Color(Enum):
    RED = "r"


class Image(BaseModel):
    layers: list[bytes] = []
    colors: dict[Color, tuple[Color, ...]] = {}
    _views: int = PrivateAttr(0)


class Gallery(Machine, name="gallery"):
    images: dict[tuple[bytes, Color], Image] = {}
    counts: dict[int | str, Annotated[int, Field(ge=0)]] = {"8": 1}
    settings: dict[str, Any] = {}
    password: SecretStr | None = None  # It declares the class.

    @command
    def log_in(self) -> None:
        self.settings["token"] = SecretStr("old")


async def edit_row(member: Member, attribute: str, key: str, fields: dict[str, str]) -> None:
    text = msgspec.json.encode([Edit(attribute, key, fields)]).decode()
    await member.group.execute(rows_of(member).correction("why", None, text))


async def test_correction_reads_nested_values_as_they_are_shown(members: Members) -> None:
    machine = Gallery()
    member = await members.start(SERVING, machine=machine)
    key = '["0x010203", "RED"]'
    await edit_row(member, "images", key, {"": '{"layers": ["0x040506"]}'})
    await edit_row(member, "images", key, {"colors": '{"RED": ["RED"]}'})
    await edit_row(member, "counts", "8", {"": "2"})
    expected = Image(layers=[b"\4\5\6"], colors={Color.RED: (Color.RED,)})
    assert dict(machine.images) == {(b"\1\2\3", Color.RED): expected}
    assert dict(machine.counts) == {"8": 2}


async def test_correction_obeys_a_pydantic_constraint_on_the_row(members: Members) -> None:
    member = await members.start(SERVING, machine=Gallery)
    with pytest.raises(Rejected, match=">= 0"):
        await edit_row(member, "counts", "8", {"": "-1"})


async def test_corrected_secret_stays_a_secret_where_any_is_declared(members: Members) -> None:
    machine = Gallery()
    member = await members.start(SERVING, machine=machine)
    await member.group.execute(Gallery.log_in())
    await edit_row(member, "settings", "token", {"": "new"})
    assert machine.settings["token"] == SecretStr("new")
