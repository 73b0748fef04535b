"""Sources take turns, each keeps its order, and no tier takes the room of another."""

from collections import Counter
from random import Random
from typing import Any, Final

import pytest

from mosaik._util.pace import Pace
from mosaik.errors import Offline
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.submission import (
    APPLICATION,
    LIBRARY,
    RENEWALS,
    Submission,
    resolve_feeds,
)
from tests.planting import skips
from tests.replica.requests.pipeline_harness import A1, PipelineHarness, outcome

WINDOW: Final = 80


@pytest.fixture(autouse=True)
def fixed_window(monkeypatch: pytest.MonkeyPatch) -> None:
    skips(Pace.measure).plant(monkeypatch)


def submit(harness: PipelineHarness, source: str, count: int, size: int = 1) -> None:
    """Submit ``count`` requests of ``size`` commands, each of which is the first letter of its source."""
    for _ in range(count):
        harness.submit(*source[0] * size, source=source)


def send_all(harness: PipelineHarness) -> str:
    """Send what the windows allow, and return those commands."""
    before = len(harness.leader.batches)
    while harness.batcher.advance(A1, 0.0) or harness.batcher.advance(A1, 1.0):
        pass
    return b"".join(it for _, _, batch in harness.leader.batches[before:] for it in batch).decode()


def run(harness: PipelineHarness, count: int) -> str:
    """Let the leader run one batch after the other, and return the first ``count`` commands of the log."""
    log = ""
    send_all(harness)
    for _, token, batch in harness.leader.batches:
        harness.accepted(token, first=len(log) + 1, term=1, applied=len(log))
        harness.apply(len(log) + 1, *[1] * len(batch))
        log += b"".join(each[:1] for each in batch).decode()
        if len(log) >= count:
            break
        send_all(harness)
    return log[:count]


async def test_backlog_waits_outside_the_window() -> None:
    harness = PipelineHarness(window=WINDOW)
    submit(harness, "a", 1000)
    assert len(send_all(harness)) == WINDOW


async def test_single_command_waits_for_one_turn_of_a_backlog() -> None:
    harness = PipelineHarness(window=WINDOW)
    submit(harness, "a", 1000)
    submit(harness, "b", 1)
    assert "b" in send_all(harness)[: WINDOW // 4]


async def test_source_of_indivisible_batches_gets_no_larger_share() -> None:
    harness = PipelineHarness(window=WINDOW)
    submit(harness, "a", 20, size=100)
    submit(harness, "b", 2000)
    log = run(harness, 1000)
    assert Counter(log)["b"] >= 400
    assert log.startswith("a" * 100)


async def test_source_of_large_commands_is_charged_for_their_bytes() -> None:
    harness = PipelineHarness()
    for _ in range(10):
        harness.submit("a" * (1 << 20), source="a")
    submit(harness, "b", 1)
    assert run(harness, 2) == "ab"


async def test_timers_and_renewals_pass_a_backlog() -> None:
    harness = PipelineHarness(window=WINDOW)
    submit(harness, "a", 1000)
    send_all(harness)
    submit(harness, LIBRARY, 1)
    submit(harness, RENEWALS, 1)
    assert send_all(harness) == "rt"


async def test_mass_of_timers_and_renewals_leaves_the_callers_their_window() -> None:
    harness = PipelineHarness(window=WINDOW)
    for source in (LIBRARY, RENEWALS, "a"):
        submit(harness, source, 1000)
    harness.send()
    assert [len(batch) for _, _, batch in harness.leader.batches] == [128, 128, WINDOW]


async def test_paused_request_holds_up_only_its_own_source() -> None:
    harness = PipelineHarness()
    submit(harness, "a", 2)
    submit(harness, "b", 1)
    harness.queue.requests[0].is_paused = True
    assert send_all(harness) == "b"


def feed(harness: PipelineHarness, name: str, source: str = APPLICATION) -> Pending[Any]:
    pending: Pending[Any] = Pending()
    if not harness.queue.join_last(source, "feed", name, name.encode(), pending):
        request = Submission([name], [name.encode()], [pending], resolve_feeds, is_feed=True)
        request.is_open, request.kind, request.source = True, "feed", source
        harness.enqueue(request)
    return pending


async def test_unsent_feeds_of_a_shared_request_fail_as_not_applied() -> None:
    harness = PipelineHarness(window=WINDOW)
    calls = [feed(harness, "a") for _ in range(100)]
    harness.send()
    harness.in_flight.on_disconnected(A1.peer)
    assert [outcome(each) is Offline for each in calls] == [False] * WINDOW + [True] * (
        100 - WINDOW
    )


@pytest.mark.slow
async def test_sources_keep_their_order_when_batches_come_back() -> None:
    for seed in range(60):
        random, harness = Random(seed), PipelineHarness(window=WINDOW)
        submitted: dict[str, list[bytes]] = {source: [] for source in ("a", "b", "c", LIBRARY)}
        log: list[bytes] = []
        answered = 0
        for step in range(400):
            source, size = random.choice([*submitted]), random.choice([1, 1, 30, 600])
            if step < 30:
                names = [f"{source[0]}{len(submitted[source]) + at}" for at in range(size)]
                submitted[source] += map(str.encode, names)
                if source == "c":
                    _ = [feed(harness, name, source) for name in names]
                else:
                    harness.submit(*names, source=source)
            for _ in range(3):
                harness.send(now=step / 10)
            is_refusing = False
            for _, token, batch in harness.leader.batches[answered:]:
                count = 0 if is_refusing else random.choice([0, len(batch) // 2, *[len(batch)] * 8])
                if count:
                    harness.accepted(
                        token, first=len(log) + 1, term=1, applied=len(log), count=count
                    )
                    harness.apply(len(log) + 1, *[1] * count)
                    log += batch[:count]
                if is_refusing := count < len(batch):
                    harness.refused(token, "a transfer is in progress", retry=True)
            answered = len(harness.leader.batches)
        for source, commands in submitted.items():
            assert [each for each in log if each[:1] == source[0].encode()] == commands, seed
        assert not any(tier.count or tier.in_flight for tier in harness.queue.tiers)
        assert (harness.pending, harness.queue.size) == (0, 0)


async def test_each_batch_records_how_long_it_has_waited() -> None:
    harness = PipelineHarness(window=WINDOW)
    submit(harness, "a", 100)
    run(harness, 100)
    assert sum(harness.activity.report().queue_latency.counts) == len(harness.leader.batches) == 2
