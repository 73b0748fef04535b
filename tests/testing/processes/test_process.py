"""`Process`: every wait either returns the event or fails with a reason."""

import asyncio
import gc
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from mosaik._system.processes import Signals
from mosaik.testing.processes.node import ClusterNode
from mosaik.testing.processes.process import Process, ProcessEnded, RequestFailed
from tests.platforms import needs_posix
from tests.processes.support.hosts import RemoteProcess

Make = Callable[[str], Process]


@pytest.fixture
async def make(tmp_path: Path) -> AsyncIterator[Make]:
    """Create processes that run a Python program, and kill them after the test."""
    processes: list[Process] = []

    def make(program: str) -> Process:
        lines = "import json,sys,signal,time\ndef say(**e): print(json.dumps(e), flush=True)\n"
        process = Process([sys.executable, "-c", lines + program], log=tmp_path / "log")
        processes.append(process)
        return process

    yield make
    for process in processes:
        await process.kill()


def has_exited(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


async def test_wait_for_event_finds_past_and_future_events(make: Make) -> None:
    process = make(
        "say(event='one'); sys.stdin.readline(); say(event='two', n=2); sys.stdin.readline()"
    )
    await process.start()
    assert (await process.wait_for_event("one"))["event"] == "one"
    assert (await process.wait_for_event("one"))["event"] == "one"
    assert process.is_running
    with pytest.raises(ProcessEnded, match="did not reply"):
        await process.request("anything", timeout=0.2)
    assert (await process.wait_for_event(lambda event: event.get("n") == 2))["event"] == "two"
    assert len(process.events) == 2


async def test_wait_for_event_fails_with_log_when_process_exits(make: Make) -> None:
    process = make("sys.exit('it hurts')")
    await process.start()
    with pytest.raises(ProcessEnded, match=r"(?s)exited before 'one' \(exit status 1\).*it hurts"):
        await process.wait_for_event("one")
    with pytest.raises(ProcessEnded, match="exited before the expected event"):
        await process.wait_for_event(lambda _: False)


async def test_wait_for_event_times_out_on_silent_process(make: Make) -> None:
    process = make("say(event='here'); sys.stdin.readline()")
    await process.start()
    await process.wait_for_event("here")
    with pytest.raises(ProcessEnded, match="did not report 'never' within"):
        await process.wait_for_event("never", timeout=0.2)


@needs_posix("signals")
async def test_kill_reaps_process_and_is_idempotent(make: Make) -> None:
    process = make("say(event='here'); sys.stdin.readline()")
    await process.start()
    await process.wait_for_event("here")
    pid = process.pid
    await process.kill()
    await process.kill()
    assert has_exited(pid)
    assert not process.is_running


@needs_posix("signals")
async def test_stop_terminates_paused_process(make: Make) -> None:
    # Python would miss a signal that arrives just before a call that blocks for ever.
    process = make(
        "signal.signal(15, lambda *_: sys.exit(7)); say(event='here')\nwhile True: time.sleep(0.01)"
    )
    await process.start()
    await process.wait_for_event("here")
    process.send_signal(signal.SIGSTOP)
    assert await process.stop() == 7


async def test_stop_without_sigterm_ends_the_input_of_a_paused_process(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.testing.processes.process.HAS_SIGTERM", False)
    process = make("say(event='here'); sys.stdin.read(); sys.exit(7)")
    await process.start()
    await process.wait_for_event("here")
    process.send_signal(Signals.SIGSTOP)
    assert await process.stop() == 7


async def test_stop_kills_process_that_ignores_sigterm(make: Make) -> None:
    # The process keeps sleeping after its input closes, so only SIGKILL ends it.
    process = make(
        "signal.signal(15, signal.SIG_IGN); say(event='here'); sys.stdin.readline(); time.sleep(60)"
    )
    await process.start()
    await process.wait_for_event("here")
    with pytest.raises(ProcessEnded, match="did not stop"):
        await process.stop(timeout=0.2)
    assert not process.is_running


async def test_restart_discards_previous_events(make: Make) -> None:
    process = make("import os; say(event='here', pid=os.getpid()); sys.stdin.readline()")
    await process.start()
    before = await process.wait_for_event("here")
    await process.kill()
    await process.start()
    assert (await process.wait_for_event("here"))["pid"] != before["pid"]


async def test_replies_are_matched_to_requests_in_any_order(make: Make) -> None:
    process = make(
        "a, b = (json.loads(sys.stdin.readline()) for _ in 'ab')\n"
        "say(event='response', id=b['id'], error='no')\n"
        "say(event='response', id=a['id'], result=a['value'])\n"
        "sys.stdin.readline()"
    )
    await process.start()
    import asyncio

    good = asyncio.create_task(process.request("echo", value=[1, 2]))
    bad = asyncio.create_task(process.request("echo", value=0))
    with pytest.raises(RequestFailed, match="no"):
        await bad
    assert await good == [1, 2]


async def test_reply_may_contain_nonstandard_json_but_request_may_not(make: Make) -> None:
    process = make(
        "a = json.loads(sys.stdin.readline()); say(event='response', id=a['id'], result=[1e999, '\\ud800'])\n"
        "sys.stdin.readline()"
    )
    await process.start()
    assert await process.request("anything", timeout=5) == [float("inf"), "\ud800"]
    with pytest.raises(ValueError, match="not JSON compliant"):
        await process.request("anything", value=float("inf"))


async def test_request_fails_when_process_exits(make: Make) -> None:
    process = make("say(event='here'); sys.stdin.readline(); sys.exit(3)")
    await process.start()
    await process.wait_for_event("here")
    with pytest.raises(ProcessEnded, match="exited before it replied"):
        await process.request("anything")


async def test_node_wait_online_uses_latest_report(make: Make, tmp_path: Path) -> None:
    """The node was online earlier and then went offline."""
    node = ClusterNode("node-1", tmp_path, "127.0.0.1:1", "memory", {})
    words = "say(event='online'); say(event='offline'); sys.stdin.readline(); say(event='online')"
    vars(node)["process"] = make(f"{words}; sys.stdin.readline()")
    await node.process.start()
    await node.wait_for_event("offline")
    assert not node.is_online
    serves = asyncio.create_task(node.wait_online())
    with pytest.raises(ProcessEnded, match="did not reply"):
        await node.process.request("anything", timeout=0.2)
    await serves
    assert node.is_online


async def test_application_output_goes_to_log_not_events(make: Make, tmp_path: Path) -> None:
    process = make("print('hello'); print(5); say(event='here'); sys.stdin.readline()")
    await process.start()
    await process.wait_for_event("here")
    assert [event["event"] for event in process.events] == ["here"]
    assert (tmp_path / "log").read_text() == "hello\n5\n"


@needs_posix("signals")
async def test_kill_times_out_when_signal_cannot_be_delivered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unreachable(pid: int, signum: signal.Signals) -> None:
        raise ProcessLookupError("its host is away")

    monkeypatch.setattr("tests.processes.support.hosts._SIGNAL_TIMEOUT", 0.1)
    process = RemoteProcess(["cat"], log=tmp_path / "log", kill=unreachable)
    await process.start()
    with pytest.raises(ProcessEnded, match="cannot be sent SIGKILL: its host is away"):
        await process.kill()
    os.kill(process.pid, signal.SIGKILL)
    await process.wait()


@needs_posix("signals")
async def test_remote_signals_are_sent_concurrently(tmp_path: Path) -> None:
    both = threading.Barrier(2, timeout=10)

    def far(pid: int, signum: signal.Signals) -> None:
        both.wait()
        os.kill(pid, signum)

    processes = [RemoteProcess(["cat"], log=tmp_path / "log", kill=far) for _ in range(2)]
    await asyncio.gather(*(process.start() for process in processes))
    await asyncio.gather(*(process.kill() for process in processes))
    assert [process.exit_status for process in processes] == [-signal.SIGKILL] * 2


@pytest.mark.slow
async def test_kill_with_an_unread_request_reports_nothing_to_the_loop(make: Make) -> None:
    reported: list[str] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: reported.append(context["message"])
    )
    process = make("say(event='up'); time.sleep(60)")
    await process.start()
    await process.wait_for_event("up")
    with pytest.raises(ProcessEnded, match="did not reply"):
        await process.request("more than a pipe holds", timeout=0.05, data="x" * 2**20)
    await process.kill()
    await process.start()  # drops the previous run's pipes
    gc.collect()
    assert reported == []
