"""``mosaik state set --where`` and ``state delete --where``."""

import asyncio
import io
import json
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Annotated, Any

import pytest
from pydantic import BaseModel, SecretStr

from mosaik import IndexOf, Machine, Rejected, Table, command, query
from mosaik.cli import bulk_correction, correction_steps, main
from mosaik.errors import OutcomeUnknown
from mosaik.machines.machine.evaluation import correction_step
from mosaik.services.server import handlers
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import Members

pytestmark = pytest.mark.real_time
RAISE = "set jobs --where queue=mail --field priority=9"


class Color(Enum):
    RED = 1
    BLUE = 2


@dataclass
class Job:
    name: str
    queue: str
    priority: int = 0

    def __post_init__(self) -> None:
        if self.priority > 9 and self.name == "job6":
            raise ValueError("it is too urgent")


class User(BaseModel):
    password: SecretStr
    is_locked: bool = False
    job: Job | None = None


class Shop(Machine, name="shop"):
    jobs: Table[int, Job]
    by_name: Annotated[Table[str, int], IndexOf("jobs", "name", unique=True)]
    by_priority: Annotated[Table[tuple[int, int], int], IndexOf("jobs", "priority")]
    stock: dict[int | str | Color, int] = {8: 0, "8": 0, Color.RED: 0, Color.BLUE: 5}
    users: dict[str, User] = {}
    tags: set[str] = {"a", "b", "c"}
    seen: list[int] = []
    total: int = 0

    def on_correction(self, attribute: str, key: Any, before: Any, after: Any) -> None:
        if attribute == "jobs":
            self.seen.append(key)
            if after is not None and (after.priority, key) == (7, 4):
                raise Rejected("this job is paid for")
            if after is not None and (after.priority, key) == (6, 5):
                raise KeyError("mistake")
            if after is not None and after.priority == 8:
                self.jobs[key + 1].queue = "moved"

    @command
    def add(self, start: int, stop: int, queue: str = "mail", priority: int = 0) -> None:
        self.jobs.update({it: Job(f"job{it}", queue, priority) for it in range(start, stop)})
        self.users["ann"] = User(password=SecretStr("hunter2"))

    @command
    def add_large(self, key: int) -> None:
        self.jobs[key] = Job(f"job{key}", "x" * 1_500_000, 1)

    @command
    def remove(self, key: int) -> None:
        del self.jobs[key]

    @query
    def get(self, name: str) -> Any:
        return [*getattr(self, name).items()] if name == "stock" else sorted(getattr(self, name))

    @query
    def with_priority(self, priority: int) -> list[int]:
        return [key for _, key in self.by_priority.range(prefix=(priority,))]


class Tool:
    """Runs ``mosaik state`` against one member that has 10 jobs in the queue "mail", and 2 others."""

    def __init__(self, member: Any, capsys: pytest.CaptureFixture[str]) -> None:
        self.group, self._address, self._capsys = member.group, member.addresses[0], capsys
        self.out = self.err = ""

    async def run(self, line: str, status: int = 0) -> None:
        options = f"--network app --bootstrap {self._address} --key-file group.key"
        reason = "" if line.startswith("history") else "--reason why"
        found = await asyncio.to_thread(main, shlex.split(f"state {line} {reason} {options}"))
        self.out, err = self._capsys.readouterr()
        self.err = " ".join(err.split())
        assert found == status, err

    async def counts(self, line: str, status: int = 0) -> dict[str, int]:
        """Return the numbers of rows that are not 0."""
        await self.run(f"{line} --yes --json", status)
        fields = json.loads(self.out).items()
        return {name: it for name, it in fields if type(it) is int and it and name != "index"}

    async def with_priority(self, priority: int) -> list[int]:
        return list(await self.group.query(Shop.with_priority(priority)))


@pytest.fixture
async def tool(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Tool:
    monkeypatch.chdir(tmp_path)
    KEY.write_file("group.key")
    member = await members.start(OVER_TLS, machine=Shop)
    await member.group.execute_many([Shop.add(0, 10), Shop.add(10, 12, "other")])
    return Tool(member, capsys)


async def test_only_counted_rows_that_still_match_and_differ_are_corrected(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()

    async def meanwhile() -> None:
        changes = (
            Shop.add(12, 13),
            Shop.add(1, 2, "other"),
            Shop.remove(2),
            Shop.add(3, 4, "mail", 9),
        )
        await tool.group.execute_many(changes)

    def confirm(*_: object) -> None:
        asyncio.run_coroutine_threadsafe(meanwhile(), loop).result()

    monkeypatch.setattr(bulk_correction, "confirm", confirm)
    await tool.run(RAISE)
    lines = tool.out.splitlines()
    assert lines[:3] == [
        "Found 10 rows in jobs. The first changes:",
        "- jobs[0].priority = 0",
        "+ jobs[0].priority = 9",
    ]
    assert lines[-1].startswith("Changed 7 rows, up to index ")
    assert lines[-1].endswith("1 row already had these values. 2 rows no longer matched.")
    assert "not atomic" in tool.err
    assert await tool.with_priority(9) == [0, *range(3, 10)]
    assert await tool.group.query(Shop.get("seen")) == [0, *range(4, 10)]


@pytest.mark.slow
async def test_second_run_changes_nothing_and_the_history_has_each_change_once(tool: Tool) -> None:
    assert await tool.counts(f"{RAISE} --dry-run") == {"matched": 10, "remaining": 10}
    assert await tool.counts(RAISE) == {"matched": 10, "changed": 10}
    assert await tool.counts(RAISE) == {"matched": 10, "unchanged": 10}
    await tool.run("history jobs")
    assert '@correct(reason="why")' in tool.out
    assert tool.out.count("].priority = 9") == 10
    assert await tool.counts("delete jobs --where priority=9 --where '_key>=4'") == {
        "matched": 6,
        "changed": 6,
    }
    assert await tool.with_priority(9) == [0, 1, 2, 3]
    assert await tool.counts("delete jobs --where queue=none") == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("field", "done", "error"),
    [
        ("priority=10", 6, "jobs[6]: it is too urgent"),
        ("priority=7", 4, "jobs[4]: this job is paid for"),
        ("priority=6", 5, "on_correction failed for jobs[5]: KeyError"),
    ],
)
async def test_refused_row_stops_the_correction_after_all_earlier_rows(
    tool: Tool, field: str, done: int, error: str
) -> None:
    line = f"set jobs --where queue=mail --field {field}"
    assert await tool.counts(line, 1) == {"matched": 10, "changed": done, "remaining": 10 - done}
    assert f"stopped after {done} of 10 rows" in tool.err
    assert error in tool.err
    await tool.group.execute(Shop.remove(done))
    assert await tool.counts(line) == {"matched": 9, "changed": 9 - done, "unchanged": done}
    assert await tool.group.query(Shop.get("seen")) == [it for it in range(10) if it != done]


@pytest.mark.slow
async def test_large_rows_get_steps_of_their_own(tool: Tool) -> None:
    await tool.group.execute_many([Shop.add_large(key) for key in range(3)])
    counts = await tool.counts("set jobs --where priority=1 --field priority=2")
    assert counts == {"matched": 3, "changed": 3}
    examples = json.loads(tool.out)["examples"]
    assert [it["key"] for it in examples if it["attribute"] == "jobs"] == [0]


@pytest.mark.slow
async def test_conditions_see_what_the_hook_did_to_a_later_row(tool: Tool) -> None:
    counts = await tool.counts("set jobs --where queue=mail --field priority=8")
    assert counts == {"matched": 10, "changed": 5, "no_longer_matched": 5}
    assert await tool.with_priority(8) == [0, 2, 4, 6, 8]


@pytest.mark.slow
async def test_defaults_sets_and_keys_that_print_alike_are_corrected(tool: Tool) -> None:
    assert await tool.counts("set stock --where _value=0 --value 3") == {"matched": 3, "changed": 3}
    stock = [(8, 3), ("8", 3), (Color.RED, 3), (Color.BLUE, 5)]
    assert await tool.group.query(Shop.get("stock")) == stock
    assert await tool.counts("delete tags --where '_key>a'") == {"matched": 2, "changed": 2}
    assert await tool.group.query(Shop.get("tags")) == ["a"]
    unlock = "set users --where _key=ann --field is_locked=false"
    assert await tool.counts(unlock) == {"matched": 1, "unchanged": 1}


@pytest.mark.slow
async def test_each_mistake_is_explained_and_changes_nothing(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    for line, status, text in [
        (RAISE, 1, "nothing was changed"),
        ("delete jobs", 2, "name a KEY"),
        ("delete jobs 1 --where queue=mail", 2, "either KEY or --where"),
        ("delete jobs --where queue", 2, "FIELD=VALUE"),
        ("delete jobs --where qeue=mail", 1, "queue"),
        ("delete job --where queue=mail", 1, "jobs"),
        ("set jobs --where queue=mail", 2, "--field or --value"),
        ("set jobs --where queue=mail --field priorty=1", 1, "has no field 'priorty'"),
        ("set jobs --where queue=mail --field priority=high", 1, "Expected `int`"),
        ("set jobs --where queue=mail --field name=same", 1, "by_name"),
        ("delete by_name --where _value=1", 1, "is an index"),
        ("set total --where _value=0 --value 1", 1, "no row per key"),
        ("set tags --where _key=a --value b", 1, "is a set"),
        ("delete users --where password=hunter2", 1, "is a secret"),
    ]:
        await tool.run(line, status)
        assert text in tool.err, line
    assert await tool.group.query(Shop.get("seen")) == []


@pytest.mark.slow
async def test_step_whose_answer_is_lost_is_not_applied_again(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply_step: Callable[..., Any] = vars(handlers)["apply_step"]
    keys: set[str] = set()

    async def lose_first_answer(*arguments: Any) -> Any:
        result = await apply_step(*arguments)
        if arguments[-1] in keys:
            return result
        keys.add(arguments[-1])
        await tool.group.execute(Shop.add(0, 10))  # A second run would find the old values.
        raise OutcomeUnknown("the answer was lost")

    monkeypatch.setattr(handlers, "apply_step", lose_first_answer)
    monkeypatch.setattr(correction_step, "STEP_SECONDS", -1)
    assert await tool.counts(RAISE) == {"matched": 10, "changed": 10}
    assert len(keys) == 10
    assert await tool.group.query(Shop.get("seen")) == [*range(10)]


@pytest.mark.slow
async def test_step_without_an_answer_is_reported_as_in_doubt(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose(*_: object) -> None:
        raise OutcomeUnknown("the answer was lost")

    monkeypatch.setattr(correction_steps, "send_correction", lose)
    assert await tool.counts(RAISE, 6) == {"matched": 10, "remaining": 10, "in_doubt": 10}
    assert "may have corrected up to 10 more" in tool.err


@dataclass
class Order:
    lines: list[int]
    notes: list[str]

    def __post_init__(self) -> None:
        self.lines.append(0)


class Orders(Machine, name="orders"):
    orders: dict[int, Order] = {}

    @command
    def add(self, key: int) -> None:
        self.orders[key] = Order([key], [])

    @query
    def get(self) -> list[tuple[list[int], list[str]]]:
        return [(it.lines, it.notes) for it in self.orders.values()]


@pytest.mark.slow
async def test_without_a_hook_other_fields_stay_as_they_are_and_rows_share_no_value(
    tool: Tool, members: Members, capsys: pytest.CaptureFixture[str]
) -> None:
    await members[0].stop()
    tool = Tool(await members.start(OVER_TLS, machine=Orders), capsys)
    await tool.group.execute_many([Orders.add(1), Orders.add(2)])
    line = """set orders --where '_key>0' --field 'notes=["late"]'"""
    assert await tool.counts(line) == {"matched": 2, "changed": 2}
    assert await tool.group.query(Orders.get()) == [([1, 0], ["late"]), ([2, 0], ["late"])]


async def test_path_through_none_is_refused_with_that_cause(tool):
    await tool.run("set users --where is_locked=false --field job.priority=1 --yes", 1)
    assert "the path leads through None" in tool.err


async def test_doubled_equals_sign_deletes_no_row(tool):
    await tool.run("delete jobs --where queue==mail --yes")
    assert "a second = is part of the VALUE" in tool.err
    await tool.run("delete jobs --where queue!==mail --yes", 2)
    assert "write FIELD!=VALUE" in tool.err
    assert await tool.with_priority(0) == [*range(12)]
