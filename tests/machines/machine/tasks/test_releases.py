"""The process of a task runs the release of its node, or the task waits. The member here is embedded."""

import asyncio
import importlib
import os
import py_compile
import sys
import time
from collections.abc import Callable
from importlib.machinery import ExtensionFileLoader, SourceFileLoader
from pathlib import Path
from typing import Any, Final

import pytest
import pytest_asyncio

from mosaik import ConsensusConfig, Group
from mosaik._util.code_files import Baseline, Release
from mosaik.errors import ConfigError
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.processes import imports, waiting
from mosaik.machines.machine.tasks.store import TaskStore
from mosaik.testing import MachineHarness
from tests.platforms import needs_posix
from tests.support.members import Members, Settings

pytestmark = [pytest.mark.real_time, needs_posix("symbolic links")]

SHOP: Final = """
import importlib, os, tempfile, sys
from mosaik import Machine, TaskRun, command, query, task

@task(process=True, attempts=1, concurrency=1)
def work(run: TaskRun, module: str):
    if module == "generated":
        with tempfile.TemporaryDirectory() as folder:
            sys.path.append(folder)
            with open(f"{folder}/generated.py", "w") as file:
                file.write("WORD = 'made'")
            return Shop.note(importlib.import_module(module).WORD)
    try:
        return Shop.note(importlib.import_module(module).WORD if module else "plain")
    except BaseException as error:
        return Shop.note(repr(error))

class Shop(Machine, name="shop", tasks=[work]):
    notes: list[str] = []
    size: {size} = 0

    @command
    def order(self, module: str) -> None:
        work.enqueue(module)

    @command
    def note(self, text: str) -> None:
        self.notes.append(text)

    @query
    def noted(self) -> list[str]:
        return self.notes
""".replace("{size}", "float if 'SHOP_FLOAT' in os.environ else int")
OLD: Final = {"released_shop.py": SHOP, "late_helper.py": "WORD = 'old'"}


class Application:
    """Releases behind the link ``current``, and a library in another directory of `sys.path`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.current = root / "current"
        self.group: Group[Any, Any, Any]
        self.shop: Any
        self.machine: Any
        for name, files in {
            "old": OLD,
            "new": OLD | {"late_helper.py": "WORD = 'new'"},
            "libraries": {"late_library.py": "WORD = 'old'"},
        }.items():
            (root / name).mkdir()
            for file, text in files.items():
                (root / name / file).write_text(text)
                os.utime(root / name / file, (1, 1))
        self.link("old")

    def link(self, name: str) -> None:
        (self.root / "next").symlink_to(name)
        (self.root / "next").replace(self.current)

    async def order(self, module: str) -> list[str]:
        """Enqueue a call, and return all notes once it has ended or waits."""
        await self.group.execute(self.shop.order(module))
        while (tasks := await self.group.tasks.list()) and not tasks[0].error:
            if tasks[0].state != "running" and await self.problem():
                break
            assert tasks[0].runs < 3
            await asyncio.sleep(0.05)
        return await self.notes()

    async def notes(self) -> list[str]:
        notes: list[str] = await self.group.query(self.shop.noted())
        return notes

    async def problem(self) -> str:
        problems = (await self.group.inspect()).problems
        return "".join(each.message for each in problems if each.code == "task_awaits_code")


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Application:
    application = Application(tmp_path)
    monkeypatch.setattr(waiting, "_INTERVAL", 0.02)
    monkeypatch.setattr(sys, "path", [f"{tmp_path}/current", f"{tmp_path}/libraries", *sys.path])
    application.shop = importlib.import_module("released_shop").Shop
    # This removes the module after the test.
    monkeypatch.setitem(sys.modules, "released_shop", sys.modules.pop("released_shop"))
    time.sleep(0.05)  # The clocks of files are coarse.
    return application


@pytest_asyncio.fixture
async def app(files: Application, members: Members) -> Application:
    config = ConsensusConfig(
        bootstrap_expect=1, bootstrap_delay=0, forward_timeout=60, query_timeout=60
    )
    members.defaults = Settings(network={"name": "shop"}, directory=None, storage=None)
    member = await members.start(machine=files.shop, consensus=config)
    files.machine, files.group = member.machine, member.group
    await asyncio.gather(*(it for it in asyncio.all_tasks() if it.get_name() == "mosaik release"))
    return files


def edit_helper(app: Application) -> None:
    (app.current / "late_helper.py").write_text("WORD = 'new'")


def remove_helper(app: Application) -> None:
    (app.current / "late_helper.py").unlink()


def break_machine(app: Application) -> None:
    (app.current / "released_shop.py").write_text("import (")


def move_link(app: Application) -> None:
    app.link("new")


def cache_other_bytecode(app: Application) -> None:
    """The bytecode is that of other code with the same size and time."""
    path = app.current / "late_helper.py"
    for word in ("new", "old"):
        path.write_text(f"WORD = {word!r}")
        os.utime(path, (1, 1))
        if word == "new":
            py_compile.compile(str(path))


async def waits_and_goes_on(app: Application, change: Callable[[Application], None]) -> None:
    before = await app.notes()
    change(app)
    assert await app.order("late_helper") == before
    assert f"The task work cannot start a process on this node, because {app.current}" in (
        await app.problem()
    )
    await asyncio.sleep(0.3)
    (task,) = await app.group.tasks.list()
    assert (task.runs, task.lost_runs, task.error) == (1, 0, "")
    app.link("old")
    for name, text in OLD.items():
        (app.root / "restored").write_text(text)
        (app.root / "restored").replace(app.current / name)
    while tasks := await app.group.tasks.list():
        assert not tasks[0].error
        await asyncio.sleep(0.05)
    assert await app.notes() == [*before, "old"]
    assert not await app.problem()


@pytest.mark.slow_variants
@pytest.mark.parametrize("change", [edit_helper, remove_helper, break_machine, move_link])
async def test_task_waits_without_an_attempt_until_the_files_match_again(
    app: Application, change: Callable[[Application], None]
) -> None:
    await waits_and_goes_on(app, change)


@pytest.mark.slow
async def test_pooled_process_keeps_its_code_and_imports_no_other(app: Application) -> None:
    await app.order("")
    break_machine(app)
    assert await app.order("") == ["plain", "plain"]
    await waits_and_goes_on(app, edit_helper)


@pytest.mark.slow
async def test_library_that_nothing_has_read_differs_once_it_is_written(app: Application) -> None:
    (app.root / "libraries/late_library.py").write_text("WORD = 'new'")
    assert await app.order("late_library") == []
    assert "late_library.py" in await app.problem()


@pytest.mark.slow
@pytest.mark.parametrize(("change", "has_begun"), [(break_machine, False), (edit_helper, True)])
async def test_waiting_task_is_in_doubt_only_if_its_function_has_begun(
    app: Application, change: Callable[[Application], None], has_begun: bool
) -> None:
    change(app)
    await app.order("late_helper")
    runner = runner_of(app.machine)
    assert runner is not None
    assert [it.is_in_doubt for it in TaskStore(runner.rows).all()] == [has_begun]


def test_update_of_the_standard_library_holds_up_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SourceFileLoader, "get_code", SourceFileLoader.get_code)
    monkeypatch.setattr(ExtensionFileLoader, "create_module", ExtensionFileLoader.create_module)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    monkeypatch.setattr(imports, "module_files", tuple)
    root = os.path.dirname(os.__file__) + os.sep
    imports.ImportGuard(Release(Baseline(0, {root: 0}), {}), pytest.fail).install()
    assert SourceFileLoader("colorsys", f"{root}colorsys.py").get_code("colorsys")


@pytest.mark.slow
async def test_stale_bytecode_and_generated_modules_hold_up_nothing(app: Application) -> None:
    cache_other_bytecode(app)
    await app.order("late_helper")
    await app.order("late_library")
    assert await app.order("generated") == ["old", "old", "made"]


@pytest.mark.slow
def test_process_whose_machine_has_other_types_is_refused(
    files: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = MachineHarness(files.shop)
    harness.execute(files.shop.order(""))
    monkeypatch.setenv("SHOP_FLOAT", "1")
    with pytest.raises(ConfigError, match="other calls or types"):
        harness.run_tasks()
