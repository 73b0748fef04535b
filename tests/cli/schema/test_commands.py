"""``mosaik schema``, and what else the command line says about a schema, against embedded members."""

import json
import logging
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik import Digest, Machine
from mosaik.cli.schema.check import compare_with_file
from mosaik.cli.schema.file import MAX_FILE_BYTES, describe_machine
from mosaik.encoding.codec import PlainCodec
from mosaik.protocol.operators import operations
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.services.server import operator_service
from tests.cli.project import FIRST, Project, project
from tests.groups.upgrades.support import V1

__all__ = ["project"]

V2 = {'name="shop"': 'name="shop", version=2'}
NOTE = {'"EUR"': '"EUR"\n    note: str = "none"'}
REFUND = {"    @query": "    @command\n    def refund(self) -> None: ...\n    @query"}
NO_FAX = {'    fax: str = ""\n': ""}
#: Each edit, and the start of a line that `check` prints for it.
EDITS: dict[str, tuple[dict[str, str], str]] = {
    "nothing": ({}, "no changes"),
    "command": (REFUND, "addition      command Shop.refund"),
    "index": (
        {"= {}": '= {}\n    by: Annotated[Table[str, str], IndexOf("orders", "fax", unique=True)]'},
        "addition      index Shop.by",
    ),
    "argument": ({"= 1)": "= 1, rush: bool = False)"}, "addition      argument Shop.put(rush)"),
    "request": (
        {"name: str": "name: str\n    n: int = 0"},
        "addition      field Shop.put(request.n)",
    ),
    "field": (NOTE, "addition      field Order.note (ends the way back)"),
    "attribute": ({"= 10": "= 10\n    puts: int = 0"}, "addition      attribute Shop.puts"),
    "member": ({'"rare"': '"rare"\n    GIFT = "gift"'}, "addition      member Kind.GIFT"),
    "default": (
        {"= 10": "= 20"},
        "free          default of Shop.limit: 10 -> 20 (new groups only)",
    ),
    "rename": (
        {"def put": "def add"},
        "free          command Shop.put was removed or renamed. Call",
    ),
    "class": (
        {"Order": "Sale"},
        "free          class Order was renamed to Sale. Clients with the other name read it as Unknown",
    ),
    "version": (V2 | {"fax: str": "fax: Annotated[str, Retired(2)]"}, "addition      version 2"),
    "since": (
        V2 | {'"EUR"': '"EUR"\n    note: Annotated[str, Since(2)] = ""'},
        "addition      field Order.note",
    ),
    "removed field": (NO_FAX, "needs mark    field Order.fax was removed"),
    "removed with version": (V2 | NO_FAX, "needs mark    field Order.fax was removed"),
    "removed attribute": ({"    limit: int = 10\n": ""}, "if data fits  attribute Shop.limit"),
    "removed member": ({'    RARE = "rare"\n': ""}, "if data fits  member Kind.RARE"),
    "retyped": ({"limit: int = 10": 'limit: str = ""'}, "needs mark    the type of Shop.limit"),
    "optional": (
        {"name: str": "name: str | None"},
        "addition      None in the type of field Shop.put(request.name)",
    ),
    "required": (
        {"count: int = 1": "who: str, count: int = 1"},
        "needs mark    argument Shop.put(who)",
    ),
    "varies": (
        {'"EUR"': '"EUR"\n    id: UUID = field(default_factory=uuid4)'},
        "needs mark    field Order.id was added",
    ),
}
PLAIN = """
from typing import Annotated
import msgspec
from mosaik import Since
from mosaik.machines import StateMachine
from mosaik.primitives.ids import Digest

class Add(msgspec.Struct, tag=True):
    amount: int
class Clear(msgspec.Struct, tag=True): ...
class Tally(StateMachine):
    command_type = Add | Annotated[Clear, Since(2)]
    query_type = result_type = int
    version = 2
    def signature(self): return Digest.hash(b"tally")
    def reset(self): ...
    def apply(self, command, context): ...
    def query(self, query): ...
def Shop():
    return Tally()
"""


@pytest.mark.slow
@pytest.mark.parametrize("name", EDITS)
async def test_file_and_group_predict_whether_a_node_starts(project: Project, name: str) -> None:
    changes, line = EDITS[name]
    await project.dump()
    async with project.node() as group:
        await group.execute(project.module.Shop.put(project.module.Request(name="a")))
        project.edit(changes)
        status, text = await project.check("")
    file_status, file_text = await project.check()
    assert file_status == status
    assert set(file_text.splitlines()) <= set(text.splitlines())
    assert any(each.startswith(line) for each in file_text.splitlines()), file_text
    refusal = await project.refusal()
    assert status == bool(refusal) == line.startswith("needs mark")
    for each in text.splitlines():
        assert not each.startswith("needs mark") or each[14:] in refusal


async def test_check_against_a_file_lists_defaults_and_queries_as_free(project: Project) -> None:
    await project.dump()
    project.edit({'"EUR"': '"USD"', "= 1)": "= 2)", 'of: str = ""': "of: int"})
    assert await project.check() == (
        0,
        "free          argument Shop.size(of) was changed from str to int. Callers with the old code "
        "may fail\n"
        'free          default of Order.currency: "EUR" -> "USD" (new values only)\n'
        "free          default of Shop.put(count): 1 -> 2 (new calls only)\n",
    )
    project.edit({'of: str = ""': 'of: str = "", n: int = 0'})
    status, text = await project.check("--against shop.json --json")
    change = {"verdict": "free", "text": "argument Shop.size(n) was added"}
    assert (status, json.loads(text)) == (
        0,
        {
            "deployable": True,
            "changes": [
                change | {"advice": "", "ends_rollback": False, "subject": "argument Shop.size(n)"}
            ],
        },
    )


async def test_check_refuses_another_machine_and_an_older_version(project: Project) -> None:
    project.edit(V2)
    await project.dump()
    async with project.node():
        for options in ("", "--against shop.json"):
            project.edit({'name="shop"': 'name="store"'})
            status, text = await project.check(options)
            assert (status, "another name=" in text) == (1, True)
            project.edit({})
            status, text = await project.check(options)
            assert (status, "version 2 of the state machine is in force" in text) == (1, True)


class Renamed(V1):
    def signature(self) -> Digest:
        return Digest("renamed")


class Empty(Machine, name="empty"):
    pass


@pytest.mark.parametrize(
    ("old", "new", "remedy"),
    [
        (V1, Renamed, "restore the earlier signature(), or run `mosaik log rebind`"),
        (V1, Empty, "start a new group"),  # `mosaik log rebind` refuses these two.
        (Empty, V1, "start a new group"),
    ],
)
def test_check_of_another_signature_gives_the_remedy_for_the_kinds_of_machine(
    old: Any, new: Any, remedy: str
) -> None:
    (change,) = compare_with_file(kind_of(new()), describe_machine(kind_of(old())))
    assert remedy in change.advice


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, 0),
        ({"version = 2": "version = 3"}, 0),
        ({"amount: int": "amount: int\n    note: str = ''"}, 1),
        ({"Annotated[Clear, Since(2)]": "Clear"}, 1),
    ],
)
async def test_check_of_a_plain_state_machine_is_stricter(
    project: Project, changes: dict[str, str], expected: int
) -> None:
    project.edit({}, PLAIN)
    await project.dump()
    async with project.node():
        project.edit(changes, PLAIN)
        status, text = await project.check("")
    assert await project.check() == (status, text)
    assert status == expected, text


@pytest.mark.slow
async def test_check_refuses_a_removed_command_while_a_timer_holds_it(project: Project) -> None:
    async with project.node() as group:
        plan = project.module.Shop.plan()
        project.edit({"def expire": "def sweep"})
        assert (await project.check(""))[0] == 0
        await group.execute(plan)
        status, text = await project.check("")
    assert status == 1
    assert (
        "needs mark    command Shop.expire was removed or renamed, but the timer 'nightly'" in text
    )
    assert "free" not in text
    assert "the timer 'nightly'" in await project.refusal()


async def test_check_says_that_a_narrower_type_depends_on_the_data(project: Project) -> None:
    project.edit({"fax: str": "fax: str | None"})
    await project.dump()
    project.edit({})
    status, text = await project.check("--against shop.json --json")
    (change,) = json.loads(text)["changes"]
    assert (status, change["verdict"]) == (0, "if data fits")
    assert change["subject"] == "None in the type of Order.fax"


@pytest.mark.slow
async def test_check_against_a_group_answers_whether_the_data_fits(project: Project) -> None:
    project.edit(
        {
            "fax: str": "fax: str | None",
            "= Order()": "= Order(fax=None)",
        }
    )
    async with project.node() as group:
        put = project.module.Shop.put(project.module.Request(name="a"))
        project.edit({})
        status, text = await project.check("")
        assert (status, "all of them fit now" in text) == (0, True)
        await group.execute(put)
        status, text = await project.check("")
    assert status == 1
    assert "Shop.orders['a'] holds None in Order.fax" in text


async def test_check_refuses_a_removed_attribute_once_it_has_data(project: Project) -> None:
    async with project.node() as group:
        put = project.module.Shop.put(project.module.Request(name="a"))
        project.edit({"    orders: dict[str, Order] = {}\n": ""})
        assert (await project.check(""))[0] == 0
        await group.execute(put)
        status, text = await project.check("")
    verdict, _, refusal = text.splitlines()[-1].partition("    ")
    assert (status, verdict) == (1, "needs mark")
    assert refusal in await project.refusal()


async def test_dump_has_one_line_for_each_field(project: Project) -> None:
    assert '  "fax": {"type": ["str"]},\n' in (await project.run("schema dump shop:Shop"))[1]


@pytest.mark.slow
async def test_state_and_log_have_the_names_of_the_code_in_force(project: Project) -> None:
    index = {
        "= {}": '= {}\n    by: Annotated[Table[tuple[str, str], str], IndexOf("orders", "fax")]'
    }
    project.edit(index)
    async with project.node() as group:
        await group.execute(project.module.Shop.put(project.module.Request(name="a")))
    renames = {"Order": "Sale", "Kind": "Sort", "PLAIN": "USUAL", "orders": "sales", "fax": "phone"}
    marks = {
        "phone: str": 'phone: Annotated[str, StoredAs("fax")]',
        "dict[str, Sale]": 'Annotated[dict[str, Sale], StoredAs("orders")]',
        "(StrEnum):": '(StrEnum):\n    __tag__ = "Kind"\n    __stored_as__ = {"USUAL": "PLAIN"}',
    }
    project.edit(index | renames | marks)
    old = '{"@": "Order", "kind": "PLAIN", "fax": "", "currency": "EUR"}'
    new = '{"@": "Sale", "kind": "USUAL", "phone": "", "currency": "EUR"}'
    async with project.node(auto_upgrade=False) as group:
        assert old in (await project.run("state show orders"))[1]
        assert old in (await project.run("state show orders a"))[1]
        await group.upgrade()
        await group.execute(project.module.Shop.put(project.module.Request(name="b")))
        _, text = await project.run("state show")
        assert re.search(r"sales +dict\[str, Sale\] +2 ", text), text
        assert "IndexOf('sales', 'phone')" in text
        for name in ("sales", "orders"):
            assert (await project.run(f"state show {name}"))[1].count(new) == 2
            assert new in (await project.run(f"state show {name} b"))[1]
            _, text = await project.run(f"state history {name}")
            assert (text.count(old), text.count(new)) == (1, 1)
    _, text = await project.run("log dump sqlite --data-dir data --json")
    last = json.loads(text.splitlines()[-1])
    assert {*last["outcome"]["attributes"]} == {"by", "sales"}
    assert {each["attribute"] for each in last["changes"]} == {"by", "sales"}


async def test_check_says_that_a_member_is_too_old_for_it(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    fields = [("group", bytes), ("operation", operations.GetStatus | operations.Upgrade)]
    earlier = PlainCodec[Any](msgspec.defstruct("Request", fields, array_like=True), limit=1024)
    monkeypatch.setattr(operator_service, "request_codec", earlier)
    async with project.node():
        status, text = await project.check("")
    assert status == 2
    assert "runs an older release of mosaik" in text
    assert (await project.check("--timeout 0.05"))[0] == 3


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("before", "after", "problem"),
    [
        (None, "", "is no schema file"),
        (None, "[" * 100_000, "is no schema file"),
        (None, '{"openapi": "3.1"}', "mosaik_schema"),
        (None, " " * (MAX_FILE_BYTES + 1), "more than 8 MiB"),
        ('"mosaik_schema": 2', '"mosaik_schema": 3', "has format 3"),
        (
            '"mosaik_schema": 2',
            '"mosaik_schema": 1, "types": {}',
            "`mosaik schema dump MODULE:CLASS`",
        ),
        ('"version": 1', '"version": 0', "$.version"),
        ('"signature": "', '"signature": "x', "is no schema file"),
        ('"count": "int"', '"count": {"default": "zz"}', "is no schema file"),
        ('"kind": "record"', '"kind": "record", "new": 1', "unknown field `new`"),
        ('"name": "dict"', '"name": "heap"', "no container 'heap'"),
        ('"name": "dict"', '"name": "list"', "no container 'list' has 2"),
        ('"name": "Order"', '"name": "Sale"', "'Sale' is not described"),
    ],
    ids=range(13),
)
async def test_check_refuses_a_bad_file_with_a_remedy(
    project: Project, before: str | None, after: str, problem: str
) -> None:
    await project.dump()
    file = Path("shop.json")
    file.write_text(after if before is None else file.read_text().replace(before, after))
    status, text = await project.check()
    assert status == 2
    assert problem in text
    assert "`mosaik schema dump" in text


@pytest.mark.slow
@pytest.mark.usefixtures("project")
def test_dump_is_the_same_in_each_process_and_hides_secrets() -> None:
    attributes = """
    tags: set[str] = {"a", "b", "c", "d"}
    since: datetime = datetime.now()
    run: UUID = uuid4()
    login: Login = Login()
    @command
    def enter(self, login: Annotated[Login, Since(2)] = Login()) -> None: ...
"""
    login = """
print("imported")
class Login(BaseModel, frozen=True):
    password: SecretStr = SecretStr("hunter2")
class Shop"""
    source = FIRST.replace("\nclass Shop", login).replace('"shop"', '"shop", version=2')
    Path("shop.py").write_text(source + attributes)
    line = [sys.executable, "-m", "mosaik", "schema", "dump", "shop:Shop"]
    first, second = (
        subprocess.check_output(line, env=os.environ | {"PYTHONHASHSEED": seed}, text=True)
        for seed in "12"
    )
    assert first == second
    assert json.loads(first)["defaults"]["attributes"]["tags"] == ["a", "b", "c", "d"]
    assert "hunter2" not in first
    assert b"hunter2".hex() not in first


@pytest.mark.slow
async def test_additions_are_shown_while_pending_and_once_recorded(
    project: Project, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "mosaik.groups")
    async with project.node() as group:
        await group.execute(project.module.Shop.put(project.module.Request(name="a")))
    project.edit(NOTE | REFUND)
    async with project.node(auto_upgrade=False) as group:
        report = await group.inspect()
        pending = ("command Shop.refund", "field Order.note (ends the way back)")
        assert (report.pending_changes, report.problems) == (pending, ())
        for line in ("status --wait 0", f"member inspect {report.peer}"):
            status, text = await project.run(line)
            assert status == 0
            assert "auto_upgrade is off" in text
            assert "\n  command Shop.refund\n" in text
        assert "recorded command Shop.refund\n" in (await project.run("upgrade"))[1]
        report = await group.inspect()
        assert (report.pending_changes, report.pending_reason) == ((), "")
        assert '"note": "none"' in (await project.run("state show orders"))[1]
    assert "adds command refund, field Order.note" in caplog.text
    _, text = await project.run("log dump sqlite --data-dir data")
    assert re.search(r"schema revision 1\n +adds command refund, field Order.note\n", text), text
    assert "records the default of Order.note" in text


@pytest.mark.slow
@pytest.mark.parametrize("is_inside", [True, False])
@pytest.mark.parametrize("has_snapshot", [True, False])
async def test_refusal_on_a_sole_node_has_a_remedy_that_works(
    project: Project, tmp_path: Path, is_inside: bool, has_snapshot: bool
) -> None:
    storage = "sqlite" if is_inside else f"sqlite:///{tmp_path.as_posix().lstrip('/')}/my log.db"
    async with project.node(storage) as group:
        await group.execute(project.module.Shop.put(project.module.Request(name="a")))
        if has_snapshot:
            await group.snapshot()
    project.edit(NO_FAX)
    advice = (await project.refusal(storage)).splitlines()[-1]
    if is_inside:
        shutil.rmtree(advice.partition("delete the directory ")[2])
    else:
        command = advice.split("`")[1].removeprefix("mosaik ")
        assert (await project.run(f"{command} --yes"))[0] == 0
    async with project.node(storage) as group:
        assert await group.query(project.module.Shop.size()) == 0
