"""``mosaik state set``, ``delete`` and ``apply``, with an operator's everyday mistakes."""

import asyncio
import io
import json
import shlex
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pytest

from mosaik import Machine, Operator, command
from mosaik.cli import main
from mosaik.cli.rows import format_change
from mosaik.client.corrections import CorrectedRow
from mosaik.machines import Counter
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import Members


@dataclass
class Item:
    count: int
    price: Decimal


class Stock(Machine, name="stock"):
    items: dict[str, Item] = {}

    @command
    def add(self, name: str) -> None:
        self.items[name] = Item(1, Decimal(1))


@pytest.mark.real_time
async def test_correcting_commands_explain_each_mistake_and_write_only_when_confirmed(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def run(line: str, status: int = 0, answer: str = "") -> str:
        monkeypatch.setattr("sys.stdin", io.StringIO(answer))
        options = f"--network app --bootstrap {member.addresses[0]} --key-file group.key"
        reason = "" if "--reason" in line else "--reason why"
        found = await asyncio.to_thread(main, shlex.split(f"state {line} {reason} {options}"))
        output = capsys.readouterr()
        assert found == status, output
        return output.err if status else output.out

    async def apply(text: str, status: int) -> str:
        await asyncio.to_thread(Path("edits").write_text, text)
        return await run("apply edits --yes --json", status)

    monkeypatch.chdir(tmp_path)
    KEY.write_file("group.key")
    member = await members.start(OVER_TLS, machine=Stock)
    await member.group.execute(Stock.add("tea"))
    edit, line = "set items tea --field count=2", '{"attribute": "items", "key": "tea", %s}\n'
    assert "pass --yes" in await run(edit, 1)
    assert "nothing was changed" in await run(edit, 1, "no\n")
    assert "give a reason" in await run(f"{edit} --reason ' '", 1)
    assert "only once" in await run(f"{edit} --field count=3", 2)
    assert "int" in await run("set items tea --field count=many", 1)
    assert "no such row" in await run("delete items tee", 1)
    assert "line 2" in await apply("\n{", 2)
    assert "no edits" in await apply("", 1)
    assert "split it" in await apply(" " * 300_000, 2)
    assert "split them" in await apply(line % f'"value": {json.dumps([""] * 55_000)}', 1)
    assert "choose one" in await apply(line % '"delete": true, "value": 1', 1)
    assert "no field" in await apply(
        line % '"fields": {"count": 9}' + line % '"fields": {"x": 1}', 1
    )
    assert not json.loads(await run(f"{edit} --dry-run --json"))["applied"]
    assert ".count = 2\nApplied at" in await run(edit, 0, "correct\n")
    assert "already have" in await run(edit)
    result = json.loads(await apply(line % '"fields": {"price": 0.12345678901234567890}', 0))
    assert result["changes"][0]["after"]["price"] == "0.12345678901234567890"
    assert json.loads(await run("delete items tea --json", 0, "correct\n"))["applied"]
    await member.stop()
    member = await members.start(OVER_TLS, machine=Counter)
    assert "only a Machine has rows" in await run(edit, 1)


def test_difference_of_a_list_shows_only_the_changed_item() -> None:
    before, after = ({"lines": [{"count": 1}, {"count": count}]} for count in (2, 3))
    assert format_change(CorrectedRow("orders", 7, before, after)) == [
        "- orders[7].lines[1].count = 2",
        "+ orders[7].lines[1].count = 3",
    ]


@pytest.mark.real_time
async def test_interrupted_correction_says_that_its_outcome_is_unknown(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def interrupt(*_: object) -> None:
        raise asyncio.CancelledError

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Operator, "apply_correction", interrupt)
    KEY.write_file("group.key")
    member = await members.start(OVER_TLS, machine=Stock)
    await member.group.execute(Stock.add("tea"))
    options = f"--network app --bootstrap {member.addresses[0]} --key-file group.key"
    with pytest.raises(asyncio.CancelledError):
        await asyncio.to_thread(
            main, f"state delete items tea --reason why --yes {options}".split()
        )
    errors = " ".join(capsys.readouterr().err.split())
    assert "Read `mosaik state history --key-file group.key`" in errors
