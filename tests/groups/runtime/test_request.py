"""Tests of requests whose commands each have their own outcome."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from mosaik.errors import Offline, OutcomeUnknown
from mosaik.groups.results import Pending
from mosaik.groups.runtime.request import MAX_BATCH_COMMANDS, IndependentCommands, Outcomes
from mosaik.machines import Counter
from tests.groups.fakes import World
from tests.groups.runtime.pipeline_harness import PipelineHarness
from tests.groups.test_group import join


def submit(harness: PipelineHarness, count: int) -> list[Outcomes]:
    reported: list[Outcomes] = []
    harness.pipeline.submit(IndependentCommands([b"x"] * count, Pending(), reported.append))
    return reported


def summary(reported: list[Outcomes]) -> list[tuple[int, int, Any]]:
    return [
        (each.start, each.stop, type(each.error) if each.error else each.results)
        for each in reported
    ]


async def test_independent_commands_cut_by_new_term_are_applied_then_offline() -> None:
    harness = PipelineHarness()
    reported = submit(harness, 4)
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1)
    harness.apply(6, 1, 2)
    assert summary(reported) == [(0, 1, ["r5"]), (1, 2, ["r6"]), (2, 4, Offline)]
    assert [each.first for each in reported] == [5, 6, 0]


async def test_independent_commands_keep_applied_prefix_when_rest_is_unknown() -> None:
    harness = PipelineHarness()
    reported = submit(harness, 3)
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1)
    harness.pipeline.mark_all_unknown("silence")
    assert summary(reported) == [(0, 1, ["r5"]), (1, 3, OutcomeUnknown)]


async def test_independent_commands_are_not_split_to_fill_a_batch() -> None:
    harness = PipelineHarness()
    submit(harness, 2)
    submit(harness, MAX_BATCH_COMMANDS - 1)
    harness.send()
    harness.send()
    assert [len(batch) for *_, batch in harness.leader.batches] == [2, MAX_BATCH_COMMANDS - 1]


@pytest.mark.parametrize("count", [1, 2 * MAX_BATCH_COMMANDS + 1])
async def test_propose_each_reports_every_result_once(world: World, count: int) -> None:
    async with join(await world.node()) as group:
        await group.when().online()
        driver = group._driver
        reported: list[Outcomes] = []
        driver.propose_each(driver.codec.encode([Counter.Increment(1)] * count), reported.append)
        await asyncio.gather(*driver.pending_results())
        positions = [pair for each in reported for pair in enumerate(each.results, each.start + 1)]
        assert positions == [(number, number) for number in range(1, count + 1)]
