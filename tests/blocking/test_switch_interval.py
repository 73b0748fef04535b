"""The background loop shortens the switch interval only after it was starved."""

import asyncio
import sys
from collections.abc import Generator
from unittest.mock import Mock

import pytest

from mosaik._util.gil import Usage
from mosaik.blocking.loop import LoopThread
from mosaik.blocking.switch_interval import StarvationWatch
from tests.blocking.support import until
from tests.platforms import needs_linux

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def default_interval() -> Generator[None]:
    before = sys.getswitchinterval()
    sys.setswitchinterval(0.005)
    yield
    sys.setswitchinterval(before)


def probe(
    watch: StarvationWatch,
    late: float,
    own: float = 0.0,
    others: float = 1.0,
    waits_per_interval: float = 5,
) -> None:
    seconds = 0.1 + late
    waits = int(waits_per_interval * late / sys.getswitchinterval())
    watch.observe(Usage(0, 0, 0), Usage(seconds, seconds * own, seconds * (own + others), waits))


def test_long_calls_in_c_shorten_interval_only_if_consecutive() -> None:
    watch = StarvationWatch(["a watch"], [])
    for _ in range(3):
        probe(watch, late=0.0)
        probe(watch, late=0.0)
        probe(watch, late=0.0)
        probe(watch, late=3.0, waits_per_interval=1)
    assert sys.getswitchinterval() == pytest.approx(0.005)
    probe(watch, late=3.0, waits_per_interval=1)
    assert sys.getswitchinterval() == pytest.approx(0.0002, rel=0.1)


@needs_linux("the waits of a thread")
def test_usage_counts_the_waits_of_the_thread() -> None:
    before = Usage.now()
    until(lambda: Usage.now().waits > before.waits)


def test_probes_end_with_the_last_handle_and_resume_with_a_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loop, handles = Mock(), ["a client"]
    monkeypatch.delenv("MOSAIK_KEEP_SWITCH_INTERVAL")
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: loop)
    watch = StarvationWatch([], handles)

    def fire() -> None:
        _, callback, before = loop.call_later.call_args.args
        callback(before._replace(at=before.at - 0.1))

    watch.start()
    watch.start()
    fire()
    handles.clear()
    fire()
    assert loop.call_later.call_count == 2
    watch.start()
    assert loop.call_later.call_count == 3


def test_starvation_shortens_interval_in_two_logged_steps(caplog: pytest.LogCaptureFixture) -> None:
    watch = StarvationWatch([], [])
    for expected in (0.0002, 0.00002, 0.00002):
        probe(watch, late=1.0)
        assert sys.getswitchinterval() == pytest.approx(expected, rel=0.1)
    assert ["MOSAIK_KEEP_SWITCH_INTERVAL" in each for each in caplog.messages] == [True, True]


@pytest.mark.parametrize(("calls", "expected"), [([], 0.005), (["a call"], 0.0002)])
def test_computing_thread_shortens_interval_only_if_calls_wait(
    calls: list[str], expected: float
) -> None:
    watch = StarvationWatch(calls, [])
    for _ in range(50):
        probe(watch, late=0.005)
    assert sys.getswitchinterval() == pytest.approx(expected, rel=0.1)


@pytest.mark.parametrize("own", [0.0, 1.0], ids=["process was paused", "own callback"])
def test_lateness_without_other_threads_keeps_interval(own: float) -> None:
    probe(StarvationWatch(["a call"], []), late=5.0, own=own, others=0.0)
    assert sys.getswitchinterval() == pytest.approx(0.005)


@pytest.mark.parametrize(("value", "probes"), [("1", False), ("0", True)])
def test_variable_forbids_probes(monkeypatch: pytest.MonkeyPatch, value: str, probes: bool) -> None:
    loop = Mock()
    monkeypatch.setenv("MOSAIK_KEEP_SWITCH_INTERVAL", value)
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: loop)
    StarvationWatch([], []).start()
    assert loop.call_later.called == probes


def test_background_loop_is_probed_while_call_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    observed = asyncio.Event()

    def observe(*_: object) -> None:
        observed.set()

    monkeypatch.delenv("MOSAIK_KEEP_SWITCH_INTERVAL")
    monkeypatch.setattr(StarvationWatch, "observe", observe)
    thread = LoopThread()
    try:
        assert thread.run(lambda: asyncio.wait_for(observed.wait(), 30))
    finally:
        thread.stop()
