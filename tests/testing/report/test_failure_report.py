"""The report of a failed crash test: its content, and the ways in which it reaches the user."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from mosaik.errors import OutcomeUnknown
from mosaik.machines import Map
from mosaik.testing import Cluster, ProcessEnded, Recorder, assert_nothing_lost
from mosaik.testing.linearizability import assert_linearizable
from mosaik.testing.processes.node import NodeResult
from mosaik.testing.report.failure import report_failure
from mosaik.testing.report.timeline import recent
from tests.platforms import needs_linux, needs_posix

ERROR = "2030-01-02 03:04:05,678 ERROR"
TRACEBACK = f"""Traceback (most recent call last):
  File "{json.__file__}", line 1, in loads
    not_the_users()
  File "/app/bank.py", line 7, in apply
    1 / 0
ZeroDivisionError: division by zero"""


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster that counts as started, but has no processes."""
    (tmp_path / "node-1.log").write_text("mosaik: of an earlier cluster\n")
    cluster = Cluster(tmp_path, storage="db://ann:pass-word@host/?token=to-ken", instrumented=True)
    for node in cluster:
        node._lane.start()
    yield cluster
    recent.remove(cluster._timeline)
    cluster.kill_remaining()


def report(cluster: Cluster, *logged: str, error: BaseException | None = None) -> str:
    with (cluster.directory / "node-1.log").open("a") as log:
        print(*logged, sep="\n", file=log)
    return report_failure(cluster._timeline, error or TimeoutError())


def test_report_quotes_first_unexpected_error_and_users_line_and_fatal_error(idle: Cluster) -> None:
    text = report(
        idle,
        f"{ERROR} mosaik.storage: injected fault: the sync failed",
        f"{ERROR} mosaik.groups: the first",
        f"{ERROR} mosaik.groups: the second",
        f"{ERROR} mosaik.groups: raised KeyError at {__file__}:3: 'a'",
        "mosaik: the end",
    )
    assert text.split("\n\n")[1].splitlines() == [
        "node-1 logged:",
        "  error: the first",
        f"  error: raised KeyError at {__file__}:3: 'a'",
        f"    {__file__}:3: import json",
        "  fatal: the end",
        "node-2, node-3 logged no unexpected error.",
    ]
    assert "storage check" not in text


def test_report_omits_uvloops_abandoned_handshake_but_no_other_lost_error(idle: Cluster) -> None:
    lost = f"{ERROR} asyncio: Future exception was never retrieved"
    frame = '  File "sslproto.pyx", line 527, in uvloop.loop.SSLProtocol._on_handshake_complete'
    assert "never retrieved" not in report(idle, lost, frame, "ConnectionResetError")
    assert "KeyError" in report(idle, lost, "KeyError", "mosaik: the end")


@pytest.mark.parametrize(
    "logged",
    [
        TRACEBACK,
        f"{ERROR} mosaik.groups: ended\n{TRACEBACK}",
        json.dumps({"level": "error", "message": "ended", "exception": TRACEBACK}),
    ],
    ids=["printed", "text", "json"],
)
def test_report_keeps_only_the_users_frames(idle: Cluster, logged: str) -> None:
    text = report(idle, "{printed by the application", logged)
    assert "line 7, in apply\n      1 / 0\n  ZeroDivisionError" in text
    assert "not_the_users" not in text


def test_missing_rejection_after_a_new_leader_suggests_unreplicated_state(idle: Cluster) -> None:
    with pytest.raises(pytest.fail.Exception) as missing, pytest.raises(KeyError):
        pass
    idle.nodes[0]._lane.record("role", "leader", "leader in term 1")
    assert "state outside" not in report(idle, error=missing.value)
    idle.nodes[1]._lane.record("role", "leader", "leader in term 2")
    assert "state outside" in report(idle, error=missing.value)
    assert "state outside" not in report(idle, error=pytest.fail.Exception("Timeout"))


async def test_report_and_page_and_log_tail_mask_secrets(idle: Cluster) -> None:
    idle.nodes[0].settings["storage"]["options"] = {"key": "op-tion"}
    secrets = "pass-word to-ken op-tion other://bob:un-known@host"
    await Recorder().query(AsyncMock(), secrets)
    text = report(idle, f"mosaik: {secrets} is corrupt", error=ValueError(secrets))
    with pytest.raises(ProcessEnded) as ended:
        await idle.nodes[0].status()
    for output in (text, (idle.directory / "timeline-1.html").read_text(), str(ended.value)):
        assert "*** *** *** other://***@host" in output
        assert not [it for it in ("pass-word", "to-ken", "op-tion", "un-known") if it in output]


async def test_report_marks_the_calls_that_the_failure_names(idle: Cluster) -> None:
    recorder, target = Recorder(), AsyncMock()
    target.execute.side_effect = [NodeResult(7, None), OutcomeUnknown("timed out")]
    target.query.return_value = "stale"
    await recorder.execute(target, Map.Insert("a", "red"))
    await recorder.query(target, Map.Get("a"))
    with pytest.raises(OutcomeUnknown) as unknown:
        await recorder.execute(target, Map.Insert("b", "blue"))
    with pytest.raises(AssertionError) as lost:
        assert_nothing_lost(recorder.acknowledged, {"node-1": []})
    with pytest.raises(AssertionError) as stale:
        assert_linearizable(recorder.history)
    grouped = ExceptionGroup("clients", [unknown.value])
    for error, value in ((grouped, "blue"), (lost.value, "red"), (stale.value, "stale")):
        text = report(idle, error=error)
        assert value in text.split("Offending calls (1 of 3):\n")[1].splitlines()[0]
        assert ("mosaik storage check" in text) == (error is lost.value)


@pytest.mark.parametrize(
    ("url", "argument"),
    [
        ("switched+lmdb", "lmdb"),
        ("python://?class=a:B", "'python://{dir}/store?class=a:B'"),
        ("db://host/app?store=node-1", "'db://host/app?store={name}'"),
    ],
)
def test_report_of_lost_data_gives_the_kit_a_template(
    idle: Cluster, url: str, argument: str
) -> None:
    idle.nodes[0].settings["storage"]["url"] = url
    assert f"mosaik storage check {argument}\n" in report(idle, "mosaik: entry 1 is corrupt")


def test_report_of_many_faults_stays_short(idle: Cluster) -> None:
    for number in range(500):
        idle.nodes[0]._lane.fault("mark", f"fault {number}")
    text = report(idle)
    assert "fault 499" in text
    assert len(text.splitlines()) < 60


def test_report_that_fails_still_names_the_logs(idle: Cluster) -> None:
    (idle.directory / "node-2.log").mkdir()
    assert report(idle).startswith(f"Logs: {idle.directory}\nThis report is incomplete")


@needs_linux("loopback addresses for a partition")
@pytest.mark.slow
@pytest.mark.real_time
async def test_cluster_without_plugin_notes_its_scripted_faults_on_the_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail() -> None:
        async with Cluster(tmp_path, nodes=2, instrumented=True, start_timeout=120) as cluster:
            first, second = cluster.nodes
            await cluster.leader(timeout=120)
            first.pause()
            first.resume()
            cluster.partition([first])
            cluster.cut(second, first)
            cluster.heal()
            cluster.disk(first).fill()
            cluster.disk(first).heal()
            await first.kill()
            raise LookupError

    monkeypatch.delitem(sys.modules, "mosaik.pytest_plugin")
    with pytest.raises(LookupError) as failure:
        await fail()
    pytest.LineMatcher(failure.value.__notes__[-1].splitlines()).fnmatch_lines(
        [
            "*: leader in term *",
            "* node-1: paused",
            "* node-1: resumed",
            "* node-1: partitioned from node-2",
            "* node-2: cannot send to node-1",
            "*: network healed",
            "* node-1: disk full",
            "* node-1: disk healed",
            "* node-1: killed",
        ]
    )
    assert "node-2: killed" not in failure.value.__notes__[-1]


SUITE = """
import asyncio, signal
import pytest
from mosaik.testing import Cluster

pytestmark = pytest.mark.mosaik(nodes=1, start_timeout=120)

async def use(cluster):
    async with cluster:
        await cluster.leader(timeout=120)

@pytest.fixture
def joined(cluster):
    asyncio.run(use(cluster))

@pytest.mark.mosaik(storage="python://?class=store:Store")
def test_join_in_setup(joined): ...

@pytest.fixture
def own(tmp_path):
    asyncio.run(use(Cluster(tmp_path, nodes=1, start_timeout=120)))
    yield
    raise LookupError

def test_own_cluster_in_teardown(own): ...

def test_no_cluster():
    raise LookupError

@pytest.mark.asyncio
@pytest.mark.timeout(300, method="signal")
async def test_timeout(cluster):
    async with cluster:
        cluster.nodes[0].pause()
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        await asyncio.Event().wait()
"""
STORE = """
from mosaik import Storage

class Store(Storage):
    durable = False
    def open(self): self.cuont += 1
    def state(self): ...
    def read(self, first, last): ...
    def write(self, batch): ...
    def close(self): ...
"""


@needs_posix("SIGALRM")
@pytest.mark.campaign
def test_plugin_under_xdist_reports_each_phase_and_a_timeout(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(SUITE)
    (tmp_path / "store.py").write_text(STORE)
    options = ["-n1", "--basetemp=base", "--show-capture=no"]
    command = [sys.executable, "-m", "pytest", *options]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout
    pytest.LineMatcher(output.splitlines()).fnmatch_lines(
        [
            "*ERROR at setup of test_join_in_setup*",
            "*store.py:6: def open(self): self.cuont += 1",
            "*node-1: exited with status 1",
            "*ERROR at teardown of test_own_cluster_in_teardown*",
            "*node-1: leader in term 1",
            "E *Timeout*",
            "*node-1: paused",
            "Timeline: file://*test_timeout*.html",
        ]
    )
    assert "Raises:" not in output, "the source of a library function is shown"
    assert "def test_no_cluster():" in output
    assert "left node-1 running" not in output
    assert "mosaik cluster" not in output.split("_ test_no_cluster _")[1].split("_ test_timeout")[0]
