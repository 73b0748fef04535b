"""``mosaik task``, and what the other commands show of tasks, against an embedded member."""

import json

import pytest

from tests.cli.project import Project
from tests.cli.project import project as project
from tests.services.operations.post_office import BROKEN, PASSWORD, reset
from tests.services.operations.task_status import counts, messages, post
from tests.waiting import until

OFFICE = "from tests.services.operations.post_office import Office as Shop"
SHOP = """
from dataclasses import dataclass
from typing import Literal
from mosaik import Machine, TaskRun, command, task

@dataclass
class Card:
    kind: Literal["same as before", "new"]
@task
def charge(run: TaskRun, card: Card | None, spare: Card | None, cents: int = 1) -> None: ...
@task(every=3600)
def report(run: TaskRun) -> None: ...
class Shop(Machine, name="shop", tasks=[charge, report]):
    @command
    def place(self) -> str:
        return charge.using(after=3600).enqueue(None, None)
"""
FAILING_TIMER = """
from mosaik import Machine, command

class Shop(Machine, name="shop"):
    @command
    def start(self) -> None:
        self.schedule(Shop.fail(), after=0, key="timer")
    @command
    def fail(self) -> None:
        raise ZeroDivisionError
"""


async def test_commands_list_retry_and_cancel_tasks(project: Project) -> None:
    reset()
    BROKEN.add("\x1b[2J")
    project.edit({}, OFFICE)
    async with project.node() as group:
        first, second, _ = [await post(group, "\x1b[2J", "ann") for _ in range(3)]
        await until(lambda: counts(group).failed == 3)
        _, row, error, node, *frames, more = (await project.run("task list --limit 1"))[
            1
        ].splitlines()
        id, name, state, _, *rest = row.split()
        assert (id, name, state, *rest) == (first, "send", "failed", "1", "1", "0", "-", "ann")
        assert error == r"  last error: ValueError: cannot send \x1b[2J"
        assert node.startswith("    on node ")
        assert frames[1].endswith(", in send")
        assert frames[-1] == r"    ValueError: cannot send \x1b[2J"
        assert (await project.run("task list"))[1].count("the same traceback") == 2
        assert "--limit 1" in more
        assert json.loads((await project.run("task list --failed --json"))[1])[1]["id"] == second
        status, text = await project.run("status --wait 0")
        assert status == 0, "a failed task must not stop the rollout of its fix"
        assert "tasks: 0 waiting, 0 running, 3 failed" in text
        for line, expected in {"cancel": 2, f"cancel {first} --failed": 2, "retry x": 5}.items():
            assert (await project.run(f"task {line}"))[0] == expected
        BROKEN.clear()
        assert await project.run(f"task cancel {first}") == (0, "cancelled 1 task\n")
        assert await project.run("task retry --failed") == (0, "retried 2 tasks\n")
        assert json.loads((await project.run("task release --json"))[1]) == {"released": False}


@pytest.mark.slow
async def test_secrets_of_a_task_and_of_its_returned_command_are_masked(project: Project) -> None:
    reset()
    project.edit({}, OFFICE)
    async with project.node() as group:
        await post(group, "good")
        await until(lambda: not counts(group).size)
        await group.backup("backup")
    secret = PASSWORD.get_secret_value()
    for line in (
        "log dump backup",
        "log dump backup --json",
        "state history confirmed --from backup",
    ):
        _, text = await project.run(line)
        assert "**********" in text
        assert secret not in text
        assert secret.encode().hex() not in text


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("edit", "expected"),
    [
        ({}, "no changes"),
        ({"= 1)": "= 2)"}, "free          default of charge(cents): 1 -> 2 (new tasks only)"),
        ({"= 1)": "= 1, tip: int = 0)"}, "addition      argument charge(tip)"),
        ({"int = 1": "str = ''"}, "needs mark    argument charge(cents) was changed"),
        ({"report": "export"}, "addition      task export"),
    ],
)
async def test_schema_check_names_tasks_plainly(
    project: Project, edit: dict[str, str], expected: str
) -> None:
    project.edit({}, SHOP)
    await project.dump()
    project.edit(edit, SHOP)
    _, text = await project.check()
    assert expected in text
    assert "@task:" not in text


async def test_schema_check_refuses_a_removed_task_while_it_has_calls(project: Project) -> None:
    project.edit({}, SHOP)
    async with project.node() as group:
        id = (await group.execute(project.module.Shop.place())).result
        assert await project.check("") == (0, "no changes\n")
        project.edit({"charge": "bill", "report": "export"}, SHOP)
        status, text = await project.check("")
        assert status == 1
        assert "needs mark    task charge was removed or renamed, but it has pending" in text
        assert "@task(name='charge')" in text
        await group.tasks.cancel(id=id)
        assert (await project.check(""))[0] == 0


async def test_wait_for_health_shows_a_failed_timer_and_succeeds(project: Project) -> None:
    project.edit({}, FAILING_TIMER)
    async with project.node() as group:
        await group.execute(project.module.Shop.start())
        await until(lambda: "timer_failed" in messages(group))
        status, text = await project.run("status --wait 0")
    assert status == 0, "a failed timer must not stop the rollout of its fix"
    assert "ZeroDivisionError" in text


async def test_commands_work_by_function_and_in_pages(project: Project) -> None:
    reset()
    project.edit({}, OFFICE)
    async with project.node() as group:
        assert await project.run("task pause send") == (0, "paused send\n")
        first, second = [await post(group, "hello") for _ in range(2)]
        _, page = await project.run("task list --function send --state paused --limit 1")
        assert first in page
        _, page = await project.run(f"task list {page.partition('continue with ')[2][:-2]}")
        assert (first in page, second in page) == (False, True)
        assert await project.run("task list --key ann") == (0, "no tasks match\n")
        assert await project.run("task retry --function send") == (0, "retried 0 tasks\n")
        assert await project.run("task cancel --function send") == (0, "cancelled 2 tasks\n")
        assert await project.run("task resume send") == (0, "resumed send\n")
