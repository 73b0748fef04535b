"""A forked node must be as good a witness as a new interpreter, which is used wherever a fork is unsafe."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import mosaik
from mosaik._system.forks import call_in_fork
from mosaik.machines import Counter
from mosaik.testing import Cluster, ClusterNode, ProcessEnded
from mosaik.testing.processes import forked
from tests.platforms import needs_linux
from tests.process_table import descendants, running, stopped
from tests.waiting import turns, until

pytestmark = needs_linux("forked nodes")

#: An application that writes down what it finds in its process, and then leaves traces there.
WITNESS = """
import json, multiprocessing, os, random, resource, signal, ssl, sys, tempfile, time
import mosaik
from mosaik.machines import Counter
from mosaik.storage import location

VERSION = 1
config = sys.argv[sys.argv.index("--config") + 1]
umask = os.umask(0o077)
facts = {
    "parent": os.getppid(),
    "hash": hash("mosaik"),
    "random": [
        random.random(),
        ssl.RAND_bytes(8).hex(),
        multiprocessing.current_process().authkey.hex(),
        location._PROCESS_KEY.hex(),
    ],
    "process": {
        "version": VERSION,
        "traces": [hasattr(mosaik, "trace"), os.environ.get("TRACE")],
        "environ": {name: value for name, value in os.environ.items() if name != "_"},
        "zone": time.tzname[0],
        "cwd": os.getcwd(),
        "umask": umask,
        "core": resource.getrlimit(resource.RLIMIT_CORE)[0],
        "main": [sys.argv[0], sys.modules["__main__"].__file__],
        "path": sys.path,
        "blocked": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "descriptors": len(os.listdir("/proc/self/fd")),
        "seekable": [each.seekable() for each in (sys.stdin, sys.stdout, sys.stderr)],
    },
}
with open(config + ".json", "w") as file:
    json.dump(facts, file)
mosaik.trace = os.environ["TRACE"] = "left"
"""


@pytest.fixture(scope="module")
def shared_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """One directory for all tests, so that they share their templates."""
    return tmp_path_factory.mktemp("application")


@pytest.fixture(autouse=True)
def application(shared_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    for name in list(os.environ):
        if name.startswith(("COVERAGE_", "COV_CORE_", "PYTHONHASHSEED")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("PYTHONPATH", str(shared_path), prepend=os.pathsep)
    (shared_path / "witness.py").write_text(WITNESS)
    yield shared_path
    for each in shared_path.glob("*.py"):
        each.unlink()


@pytest.fixture
def empty_pool(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Hide the idle templates of other tests, so that the next node is offered the last one's template."""
    monkeypatch.setattr(forked, "_idle", [])
    yield
    for template in forked._idle:
        template.end()


def cluster_in(directory: Path, nodes: int = 1, **options: Any) -> Cluster:
    return Cluster(directory, nodes=nodes, machine="witness:Counter", start_timeout=120, **options)


def facts_of(node: ClusterNode) -> dict[str, Any]:
    facts: dict[str, Any] = json.loads(node.data_dir.with_suffix(".toml.json").read_text())
    return facts


def is_forked(node: ClusterNode) -> bool:
    return bool(facts_of(node)["parent"] != os.getpid())


async def run_once(directory: Path, **options: Any) -> ClusterNode:
    async with cluster_in(directory, **options) as cluster:
        return cluster.nodes[0]


@pytest.mark.slow
@pytest.mark.usefixtures("empty_pool")
async def test_hash_seeds_differ_within_a_cluster_and_after_a_restart(tmp_path: Path) -> None:
    cluster = cluster_in(tmp_path, nodes=2)
    latest: dict[str, int] = {}
    try:
        # One node runs at a time, so every template is free, and only the rule keeps the seeds apart.
        for node in [*cluster, *cluster]:
            await node.start()
            await node.kill()
            assert is_forked(node)
            assert facts_of(node)["hash"] not in latest.values()
            latest[node.name] = facts_of(node)["hash"]
    finally:
        await cluster.kill()


@pytest.mark.slow
async def test_fixed_hash_seed_holds_unless_the_cluster_is_instrumented(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "7")
    for instrumented, seeds in [(False, 1), (True, 2)]:
        async with cluster_in(tmp_path / str(seeds), 2, instrumented=instrumented) as cluster:
            assert len({facts_of(node)["hash"] for node in cluster}) == seeds


@pytest.mark.slow
async def test_forked_node_finds_the_same_process_as_a_new_interpreter(tmp_path: Path) -> None:
    fork, new = await run_once(tmp_path / "a"), await run_once(tmp_path / "b", wrapper=["env"])
    assert is_forked(fork)
    assert not is_forked(new)
    assert facts_of(fork)["process"] == facts_of(new)["process"]


@pytest.mark.slow
@pytest.mark.usefixtures("empty_pool")
async def test_next_node_of_a_template_has_new_code_and_settings_and_no_old_state(
    tmp_path: Path, application: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = facts_of(await run_once(tmp_path / "a"))
    (application / "witness.py").write_text(WITNESS.replace("VERSION = 1", "VERSION = 22"))
    monkeypatch.setenv("PYTEST_CURRENT_TEST", "another test")
    async with cluster_in(tmp_path / "b", storage="memory") as cluster:
        await cluster.wait_online()
        after = facts_of(cluster.nodes[0])
        assert "memory" in await cluster.nodes[0].process.request("wait_store_open")
    assert after["parent"] == before["parent"]
    assert after["process"]["version"] == 22
    assert after["process"]["environ"]["PYTEST_CURRENT_TEST"] == "another test"
    assert after["process"]["traces"] == [False, None]
    assert not {*before["random"]} & {*after["random"]}


@pytest.mark.slow_variants
@pytest.mark.parametrize("change", ["zone", "cwd", "umask", "core"])
async def test_node_sees_a_change_of_what_a_process_inherits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    before = facts_of(await run_once(tmp_path / "a"))["process"]
    resource = pytest.importorskip("resource")
    limits = resource.getrlimit(resource.RLIMIT_CORE)
    expected: Any = {"zone": "ABC", "cwd": str(tmp_path), "umask": 0o037, "core": 4096}[change]
    try:
        if change == "zone":  # The C library reads this variable only once.
            monkeypatch.setenv("TZ", "ABC-3")
        elif change == "cwd":
            monkeypatch.chdir(tmp_path)
        elif change == "umask":
            os.umask(expected)
        elif 0 <= limits[1] < expected:
            pytest.skip("the hard limit on core files is too low")
        else:
            resource.setrlimit(resource.RLIMIT_CORE, (expected, limits[1]))
        node = await run_once(tmp_path / "b")
    finally:
        os.umask(before["umask"])
        resource.setrlimit(resource.RLIMIT_CORE, limits)
    assert facts_of(node)["process"][change] == expected != before[change]


async def test_forked_node_obeys_signals_and_reports_its_exit_status(
    tmp_path: Path, application: Path
) -> None:
    async with cluster_in(tmp_path) as cluster:
        (node,) = cluster
        assert is_forked(node)
        node.pause()
        await until(lambda: node.process.pid in stopped())
        assert node.is_running
        node.resume()
        await node.wait_online()
        assert (await node.execute(Counter.Increment(1))).result == 1
        for pid in facts_of(node)["parent"], node.process.pid:  # Ctrl-C reaches both.
            os.kill(pid, signal.SIGINT)
        assert await node.process.wait() == 0

        await node.start()
        node.pause()
        assert await node.process.stop() == 0
        await node.start()
        await node.kill()
        assert node.process.exit_status == -signal.SIGKILL

        ending = "import atexit, os; atexit.register(os._exit, 7); os.write(2, b'farewell'); 1 / 0"
        (application / "witness.py").write_text(ending)
        with pytest.raises(ProcessEnded, match=r"(?s)exit status 7.*farewell"):
            await node.start()


@pytest.mark.slow
async def test_node_of_a_killed_template_is_killed_and_starts_again(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        (node,) = cluster
        pid = node.process.pid
        os.kill(facts_of(node)["parent"], signal.SIGKILL)
        assert await node.process.wait() == -signal.SIGKILL
        await until(lambda: not running({pid}))
        await node.start()
        assert is_forked(node)


async def test_kill_ends_a_node_that_is_still_waiting_for_its_template(tmp_path: Path) -> None:
    process = cluster_in(tmp_path).nodes[0].process
    os.mkfifo(tmp_path / "node-1.toml")  # The node cannot exit by itself.
    await asyncio.gather(process.start(), process.kill())
    try:
        assert process.exit_status == -signal.SIGKILL
    finally:
        await process.kill()


@pytest.mark.slow
@pytest.mark.parametrize(
    "reason",
    ["sitecustomize", "shadowed module", "coverage", "pytest-cov", "python", "release", "system"],
)
async def test_node_is_a_new_interpreter_where_a_fork_is_unsafe(
    tmp_path: Path, application: Path, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    monkeypatch.setattr(forked, "_refused", set[object]())
    assert is_forked(await run_once(tmp_path / "a"))
    cluster = cluster_in(tmp_path / "b")
    (node,) = cluster
    match reason:
        case "sitecustomize":
            (application / "sitecustomize.py").touch()
        case "shadowed module":
            (application / "quopri.py").write_text("decodestring = encodestring = None")
        case "coverage":
            monkeypatch.setenv("COVERAGE_RUN", "true")
        case "pytest-cov":
            monkeypatch.setenv("COV_CORE_CONTEXT", "")
        case "python":
            directory, name = os.path.split(sys.executable)
            node.process._command[0] = f"{directory}/./{name}"
        case "release":
            (tmp_path / "mosaik").symlink_to(Path(mosaik.__file__).parent)
            monkeypatch.chdir(tmp_path)
        case _:
            monkeypatch.setattr(forked, "sys", type("Mac", (), {**vars(sys), "platform": "darwin"}))
    async with cluster:
        assert not is_forked(node)


@pytest.mark.slow
@pytest.mark.parametrize(
    "hook",
    [
        "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()",
        "import sys; sys.setprofile(lambda *_: None)",
    ],
    ids=["thread", "profiler"],
)
def test_template_refuses_to_fork_under_a_hook_of_the_installation(hook: str) -> None:
    check = "from mosaik.testing.processes.template import _can_fork"
    program = f"{check}; assert _can_fork(); {hook}; assert not _can_fork()"
    subprocess.run([sys.executable, "-c", program], check=True)


TEST_RUN = """
import asyncio, os, sys, time
from mosaik.testing import Cluster

async def main():
    async with Cluster(sys.argv[1], nodes=1, start_timeout=120) as cluster:
        await cluster.nodes[0].restart()  # This leaves an idle template.
        cluster.nodes[0].pause()
        print(flush=True)
        sys.stdin.read()

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [True, False])
async def test_no_process_outlives_its_test_run(tmp_path: Path, is_killed: bool) -> None:
    command = [sys.executable, "-X", "dev", "-c", TEST_RUN, str(tmp_path)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe) as run:
        assert run.stdout is not None
        await asyncio.to_thread(run.stdout.readline)
        started = descendants(run.pid)
        if is_killed:
            run.kill()
        _, errors = await asyncio.to_thread(run.communicate)
    assert len(started) == 3
    assert b"Warning" not in errors
    await until(lambda: not running(started))


@pytest.mark.slow
@pytest.mark.usefixtures("empty_pool")
def test_thread_that_ends_takes_no_node_of_another_thread_with_it(tmp_path: Path) -> None:
    async def main() -> None:
        with ThreadPoolExecutor(1) as thread:
            thread.submit(asyncio.run, run_once(tmp_path / "a")).result()
            await cluster.start()
        await cluster.wait_online()
        await cluster.nodes[0].execute(Counter.Increment(1))
        await cluster.kill()

    cluster = cluster_in(tmp_path / "b")
    asyncio.run(main())


@pytest.mark.slow
async def test_fork_of_the_test_process_leaves_the_templates_to_its_parent(tmp_path: Path) -> None:
    await run_once(tmp_path)
    assert forked._idle
    assert call_in_fork(lambda: [*forked._idle, *forked._templates] == [], timeout=60)


@pytest.mark.slow
@pytest.mark.usefixtures("empty_pool")
async def test_idle_templates_beyond_the_limit_are_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forked, "_MAX_IDLE", 0)
    assert not running({facts_of(await run_once(tmp_path))["parent"]})


@pytest.mark.slow
def test_node_and_template_end_when_their_event_loop_and_cluster_are_gone(tmp_path: Path) -> None:
    program = """
import asyncio, gc, os, sys
from mosaik.testing import Cluster
asyncio.run(Cluster(sys.argv[1], nodes=1, start_timeout=120).start())
gc.collect()
try:
    os.waitpid(-1, os.WNOHANG)
except ChildProcessError:
    print("no children")
"""
    assert subprocess.check_output([sys.executable, "-c", program, tmp_path]) == b"no children\n"


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_finished_node_leaves_no_descriptor_open(tmp_path: Path, loop: str) -> None:
    async def open_pipes() -> int:
        await turns(5)
        return sum(each.is_fifo() for each in Path("/proc/self/fd").iterdir())

    async def main() -> None:
        before = await open_pipes()
        assert is_forked(await run_once(tmp_path))
        assert await open_pipes() <= before

    pytest.importorskip(loop).run(main())


def test_cluster_shortens_the_bootstrap_delay_unless_it_is_given(tmp_path: Path) -> None:
    assert Cluster(tmp_path).consensus.bootstrap_delay == 0.3
    assert Cluster(tmp_path, consensus={"bootstrap_delay": 3}).consensus.bootstrap_delay == 3
