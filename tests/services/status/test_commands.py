"""The commands that problems suggest can be pasted, and act on the group that has the problem."""

import asyncio
import json
import re
import shlex
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import click
import pytest

from mosaik import ConsensusConfig, GroupKey, Machine, Network, TaskRun, command, task
from mosaik._util.commands import for_group
from mosaik.cli import main
from mosaik.cli.app import cli
from mosaik.cli.output import wrap_advice
from mosaik.machines import Counter
from mosaik.protocol.identity.config import GroupConfig, name_group_in
from mosaik.services.status.limits import __file__ as limits_file
from mosaik.services.status.problems.catalog import CATALOG
from tests.support.probes import replica_of

GROUP = bytes(range(32))
ID = GROUP.hex()[:10]


def commands_in(text: str) -> list[list[str]]:
    return [shlex.split(each) for each in re.findall(r"`mosaik ([^`]+)`", text)]


def parse(words: list[str]) -> tuple[set[str], dict[str, Any]]:
    """Return the options that a command takes, and the values that the real parser reads."""
    found: click.Command | None = cli
    while isinstance(found, click.Group) and words:
        found, words = found.get_command(click.Context(found), words[0]), words[1:]
    assert found is not None
    values, extra, _ = found.make_parser(click.Context(found)).parse_args(list(words))
    assert not extra
    return {name for each in found.params for name in each.opts}, values


def every_command(group: click.Group = cli, *path: str) -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        if isinstance(found := group.get_command(context, name), click.Group):
            yield from every_command(found, *path, name)
        else:
            yield f"`mosaik {' '.join([*path, name])}`"


def suggestions() -> list[str]:
    texts = [each.format_map(defaultdict(lambda: 3)) for row in CATALOG.values() for each in row]
    texts.append(Path(limits_file).read_text())  # The remedies of `limit_nearly_reached`.
    found = {each for text in texts for each in re.findall(r"`mosaik [^`]+`", text)}
    return sorted(found | {*every_command()})


def test_each_command_names_a_configured_group_if_it_takes_one() -> None:
    for text in suggestions():
        [words] = commands_in(for_group(text, GROUP, section="orders"))
        options, values = parse(words)
        if "--group" in text or "--group" not in options:
            assert [words] == commands_in(text)
        else:
            expected = ID if words[0] in ("log", "recover") else "orders"
            assert (values.get("groups") or [values["group"]]) == [expected], text


@pytest.mark.parametrize("collection", ["", "Ann's $HOME; *"])
def test_no_command_falls_back_to_the_default_group(collection: str) -> None:
    for text in suggestions():
        [words] = commands_in(for_group(text, GROUP, collection=collection))
        options, values = parse(words)
        # A drill runs only configured groups, and changes nothing.
        if "--group" in options and "--group" not in text and words[0] != "drill":
            assert words[-2:] in (["--group", ID], ["--key-file", "KEY_FILE"]), text
            if collection and "--collection" in options:
                assert values["collection"] == collection


@pytest.mark.parametrize("name", ["a`b", "a\nb", "x" * 100])
def test_collection_whose_name_cannot_be_shown_gets_a_placeholder(name: str) -> None:
    config = GroupConfig(GroupKey.generate().derive(name), ConsensusConfig(), Counter().signature())
    expected = f"`mosaik status --collection NAME --group {config.group_id.hex()[:10]}`"
    assert name_group_in("`mosaik status`", config) == expected


def test_command_is_not_split_between_lines() -> None:
    reset = f"`mosaik log reset sqlite:///{'long/' * 20}log --group {ID}`"
    assert any(reset in line for line in wrap_advice(f"Stop the node, run {reset}, and start it."))


@task(attempts=1)
async def charge(run: TaskRun) -> None:
    raise RuntimeError("declined")


class Orders(Machine, name="orders", tasks=[charge]):
    @command
    def place(self) -> None:
        charge.enqueue()


CONFIG = """
[network]
name = "shop"
data_dir = "node"
listen = "127.0.0.1:0"
[storage]
url = "sqlite"
[group]
key_file = "group.key"
[groups.orders]
key_file = "orders.key"
[consensus]
bootstrap_expect = 1
bootstrap_delay = 0.01
"""


@asynccontextmanager
async def two_groups(patch: pytest.MonkeyPatch, directory: Path) -> AsyncGenerator[tuple[Any, Any]]:
    patch.chdir(directory)
    for name in ("group.key", "orders.key"):
        GroupKey.generate().write_file(name)
    Path("mosaik.toml").write_text(CONFIG)
    async with (
        Network.from_config("mosaik.toml") as network,
        network.join(machine=Counter()) as default,
        network.join("orders", machine=Orders()) as orders,
    ):
        await default.when().online()
        await orders.when().online()
        Path("mosaik.toml").write_text(CONFIG.replace("127.0.0.1:0", network.addresses[0]))
        yield default, orders


async def problem_of(group: Any, code: str) -> Any:
    async with asyncio.timeout(60):
        while True:
            for each in (await group.inspect()).problems:
                if each.code == code:
                    return each
            await asyncio.sleep(0.05)


@pytest.mark.real_time
@pytest.mark.slow
async def test_pasted_commands_lead_to_the_failed_tasks_of_another_group(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def run(*words: str) -> str:
        assert await asyncio.to_thread(main, [*words, "--timeout", "60"]) == 0
        return capsys.readouterr().out

    async with two_groups(monkeypatch, tmp_path) as (_, orders):
        await orders.execute(Orders.place())
        await problem_of(orders, "task_failed")
        status = commands_in(await run("status"))[-1]
        assert status == ["status", "--group", "orders"]
        shown = await run(*status)
        assert "The group orders" not in shown
        [listing] = [each for each in commands_in(shown) if each[:2] == ["task", "list"]]
        assert "declined" in await run(*listing)
        words = ["timer", "cancel", "x", "--group", "orders", "--timeout", "60"]
        assert await asyncio.to_thread(main, words) != 0
        assert commands_in("".join(capsys.readouterr())) == [["timer", "list", "--group", "orders"]]
        assert json.loads(await run("status", "--json"))["name"] == ""


@pytest.mark.real_time
@pytest.mark.slow
async def test_pasted_reset_of_the_default_group_keeps_the_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async with two_groups(monkeypatch, tmp_path) as (default, _):
        port, group = replica_of(default).port, default.id.hex()
        port.core._core.quarantine("planted by the test")
        [reset] = commands_in((await problem_of(default, "quarantined")).remedy)
    capsys.readouterr()
    assert await asyncio.to_thread(main, [*reset, "--yes", "--json"]) == 0
    assert [*json.loads(capsys.readouterr().out)["stores"]] == [group]
