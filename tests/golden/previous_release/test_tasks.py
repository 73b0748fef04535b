"""The tasks of the previous release go through the upgrade, and new features wait for its end."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from mosaik import Group
from mosaik.errors import VersionNotInForce
from tests.golden.previous_release.deployment import Release
from tests.golden.previous_release.sole_node import load, running
from tests.platforms import needs_posix

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]

SOURCE = """
from mosaik import Machine, TaskRun, command, query, task

@task(attempts=1)
async def mail(run: TaskRun, text: str):
    assert text != "bad"
    return Shop.sent(text)

@task(every=1e6)
async def report(run: TaskRun): ...

class Shop(Machine, name="shop", tasks=[mail, report]):
    texts: list[str] = []

    @command
    def use(self) -> None:
        mail.using(key="k").enqueue("bad")
        mail.using(after=3600, queue="q").enqueue("first")
        mail.using(after=1e6, queue="q", key="k2").enqueue("cancelled")
        mail.using(queue="q").enqueue("last")
        self.schedule(Shop.withdraw(), after=1e6, key="first")

    @command
    def add(self) -> None:
        mail.using(after=3600).enqueue("new")
        self.schedule(Shop.withdraw(), after=1e6, key="new")

    @command
    def withdraw(self) -> None:
        mail.cancel("k")
        mail.cancel("k2")

    @command
    def sent(self, text: str) -> None:
        self.texts.append(text)
        self.cancel(text)  # A visit lasts until no timer is left.

    @query
    def everything(self) -> str:
        return " ".join(sorted(self.texts))
"""


async def wait_for_tasks(group: Group[Any, Any, Any], count: int, **wanted: Any) -> None:
    while len(await group.tasks(**wanted)) != count:
        await asyncio.sleep(0.01)


async def test_each_release_runs_the_tasks_of_the_other_until_they_are_converted(
    tmp_path: Path, old: Release
) -> None:
    await old.visit("use", {tmp_path: SOURCE})
    shop = load(SOURCE.replace("every=1e6", "cron='0 3 * * *'"))
    async with running(tmp_path, shop, auto_upgrade=False) as group:
        await wait_for_tasks(group, 1, failed=True)
        await group.execute(shop.add())
        with pytest.raises(VersionNotInForce, match="mosaik upgrade"):
            await group.pause_tasks("mail")
        assert [each.cron for each in await group.tasks(function="report")] == [""]
        assert "cron of task report" in (await group.inspect()).pending_changes[0]

    assert await old.visit("wait", {tmp_path: SOURCE}) == {tmp_path: "serves first new"}

    async with running(tmp_path, shop, auto_upgrade=False) as group:
        await group.upgrade()
        assert [each.cron for each in await group.tasks(function="report")] == ["0 3 * * * UTC"]
        counts = (await group.inspect()).tasks
        assert counts is not None
        assert (counts.functions[0].waiting, counts.functions[0].failed) == (2, 1)
        await group.execute(shop.withdraw())
        await wait_for_tasks(group, 0, function="mail")
        assert await group.query(shop.everything()) == "first last new"


async def test_on_failure_waits_for_the_conversion(tmp_path: Path, old: Release) -> None:
    await old.visit("start", {tmp_path: SOURCE})
    handler = "on_failure=lambda error, text: Shop.sent(text)"
    shop = load(SOURCE.replace("attempts=1", f"attempts=1, {handler}"))
    async with running(tmp_path, shop, auto_upgrade=False) as group:
        await group.execute(shop.use())
        await wait_for_tasks(group, 1, failed=True)
        assert await group.query(shop.everything()) == ""
        assert "on_failure of task mail" in (await group.inspect()).pending_changes[0]
        await group.upgrade()
        assert await group.retry_failed_tasks("mail") == 1
        await wait_for_tasks(group, 0, key="k")
        assert await group.query(shop.everything()) == "bad"
