"""Data that release 0.17 stored under annotations which it misread."""

import subprocess
import sys

import pytest

from bench.report import ROOT

PROGRAM = """
import asyncio, datetime, sys
from dataclasses import dataclass
from datetime import date
from typing import Any, NotRequired, ReadOnly, Required
from typing_extensions import TypedDict
from mosaik import ConsensusConfig, GroupKey, Machine, MosaikError, Network, command, query

DAY = datetime.date(2020, 1, 2)

@dataclass
class Item:
    number: int

class Row(TypedDict, extra_items=Item):
    a: "ReadOnly[NotRequired[int]]"

class Part(TypedDict, total=False):
    a: "ReadOnly[Required[int]]"

class Sales(Machine, name="sales"):
    totals: dict[KEY, int] = {}
    rows: list[Row] = []
    part: Part = {}

    @command
    def change(self, code: str) -> None:
        exec(code)

    @query
    def date(self) -> str:
        return repr((self.totals.get(DAY), len(self.totals), self.rows, self.part))

async def main(directory, code):
    async with Network("sales", data_dir=directory, listen="127.0.0.1:0") as network:
        key = GroupKey.from_passphrase("one two three four five six", salt="sales")
        stage = network.groups().with_key(key).with_state_machine(Sales())
        group = stage.with_consensus_config(ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0)).join()
        await group.when().online()
        try:
            await group.upgrade()
            await group.execute(Sales.change(code))
            print(await group.query(Sales.date()))
        except MosaikError as error:
            print(error)

asyncio.run(main(*sys.argv[1:]))
"""

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def run(release, directory, code="", key="date"):
    command = [sys.executable, "-c", PROGRAM.replace("KEY", key), str(directory), code]
    return subprocess.check_output(command, cwd=release, encoding="utf-8").strip()


def test_data_that_fits_the_corrected_annotations_is_kept(previous, tmp_path):
    first = "self.totals[DAY] = 1; self.rows.append({'a': 1}); self.part = {}"
    assert run(previous, tmp_path, first) == "(1, 1, [{'a': 1}], {})"
    second = "self.totals[DAY] += 1; self.totals[date.max] = 0; self.rows.append({'z': Item(1)})"
    expected = "(2, 2, [{'a': 1}, {'z': Item(number=1)}], {})"
    assert run(ROOT, tmp_path, second) == expected
    assert run(ROOT, tmp_path) == expected


def test_data_that_only_fits_the_misread_annotation_is_kept_by_the_remedy(previous, tmp_path):
    stored = run(previous, tmp_path, "self.totals = {DAY: 1, 'today': 2}")
    assert stored == "(1, 2, [], {})"
    assert "write `dict[Any, int]`" in run(ROOT, tmp_path)
    assert run(ROOT, tmp_path, key="Any") == stored
