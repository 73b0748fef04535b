"""The pytest plugin: import cost, the `mosaik` marker and the `cluster` fixture."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik import ConfigError, EncryptionKey
from mosaik.machines import Counter, Map
from mosaik.testing import Cluster, ProcessEnded
from mosaik.testing.storage import BackendUnderTest
from tests.platforms import needs_posix

ROOT = Path(__file__).resolve().parents[2]


def run(directory: Path, text: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    (directory / "test_it.py").write_text(text)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-rA", *arguments]
    return subprocess.run(
        command,
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


@pytest.mark.slow
def test_plugin_imports_nothing_when_fixture_is_unused(tmp_path: Path) -> None:
    result = run(
        tmp_path,
        "import sys\n"
        "def test_it(request):\n"
        "    assert request.config.pluginmanager.hasplugin('mosaik')\n"
        "    heavy = ('mosaik', 'cryptography', 'msgspec')\n"
        "    loaded = [name for name in sys.modules if name.startswith(heavy)]\n"
        "    light = ['mosaik', 'mosaik._util', 'mosaik._util.lazy', 'mosaik._version']\n"
        "    assert sorted(loaded) == [*light, 'mosaik.errors', 'mosaik.pytest_plugin'], loaded\n",
    )
    assert result.returncode == 0, result.stdout


@pytest.mark.slow
def test_marker_is_registered_and_configures_cluster(tmp_path: Path) -> None:
    result = run(
        tmp_path,
        "import pytest\n"
        "@pytest.mark.mosaik(nodes=5, storage='lmdb', consensus={'election_timeout': 0.9})\n"
        "def test_it(cluster, tmp_path):\n"
        "    assert [node.storage for node in cluster.nodes] == ['switched+lmdb'] * 5\n"
        "    assert cluster.instrumented\n"
        "    assert cluster.settings['election_timeout'] == 0.9\n"
        "    assert cluster.settings['heartbeat_interval'] == 0.1\n"
        "    assert tmp_path in cluster.directory.parents\n",
        "--strict-markers",
    )
    assert result.returncode == 0, result.stdout
    listing = run(tmp_path, "", "--markers")
    assert "@pytest.mark.mosaik(nodes=3, storage='sqlite', machine=..." in listing.stdout


@pytest.mark.slow
def test_marker_on_test_is_merged_with_marker_on_module(tmp_path: Path) -> None:
    result = run(
        tmp_path,
        "import pytest\n"
        "pytestmark = pytest.mark.mosaik(machine='bank:Bank', nodes=5, consensus={'max_voters': 3})\n"
        "@pytest.mark.mosaik(nodes=1, consensus={'election_timeout': 0.9})\n"
        "def test_it(cluster):\n"
        "    (node,) = cluster.nodes\n"
        "    assert node.settings['group']['machine'] == 'bank:Bank'\n"
        "    assert cluster.settings['election_timeout'] == 0.9\n"
        "    assert cluster.settings['max_voters'] == 3\n",
    )
    assert result.returncode == 0, result.stdout


@pytest.mark.slow
def test_closest_marker_wins(tmp_path: Path) -> None:
    """A class overrides its base class, and a parameter overrides its function."""
    result = run(
        tmp_path,
        "import pytest\n"
        "def nodes(count, **more): return pytest.mark.mosaik(nodes=count, **more)\n"
        "@nodes(1)\n"
        "class TestOne:\n"
        "    count = 1\n"
        "    def test_it(self, cluster): assert len(cluster.nodes) == self.count\n"
        "@nodes(2)\n"
        "class TestTwo(TestOne):\n"
        "    count = 2\n"
        "@nodes(1)\n"
        "@pytest.mark.parametrize('count', [1, pytest.param(2, marks=nodes(2))])\n"
        "def test_it(cluster, count): assert len(cluster.nodes) == count\n",
    )
    assert result.returncode == 0, result.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("argument", "remedy"),
    [
        ("nods=3", "has no argument nods; valid arguments: directory, nodes, storage"),
        ("machine=lambda: None", "which cannot import the machine"),
        ("nodes='3'", "nodes must be an integer of at least 1"),
        ("start_timeout='3m'", "pass a positive number of seconds"),
    ],
)
def test_invalid_marker_argument_is_reported_with_remedy(
    tmp_path: Path, argument: str, remedy: str
) -> None:
    text = f"import pytest\n@pytest.mark.mosaik({argument})\ndef test_it(cluster): pass\n"
    assert remedy in run(tmp_path, text).stdout


@pytest.mark.mosaik(machine=Map(str, int))
def test_instance_as_machine_is_refused_with_its_class(request: pytest.FixtureRequest) -> None:
    with pytest.raises(ConfigError, match="pass the class Map, not an instance"):
        request.getfixturevalue("cluster")


@pytest.mark.mosaik(nodes=1, machine=Counter)
def test_marker_takes_the_class_of_the_machine(cluster: Cluster) -> None:
    assert cluster.nodes[0].settings["group"]["machine"] == "mosaik.machines.counter:Counter"


@pytest.mark.mosaik(nodes=2, machine=["old:Bank", "new:Bank"])
def test_list_of_machines_in_marker_gives_each_node_its_own(cluster: Cluster) -> None:
    assert [node.settings["group"]["machine"] for node in cluster] == ["old:Bank", "new:Bank"]


@pytest.mark.mosaik(nodes=1, wrapper=[sys.executable, "-c", "input()"], start_timeout=0.01)
@pytest.mark.real_time
async def test_start_timeout_of_marker_limits_starts_and_restarts(cluster: Cluster) -> None:
    with pytest.raises(ProcessEnded, match=r"within 0\.01 s"):
        await cluster.__aenter__()
    with pytest.raises(ProcessEnded, match=r"within 0\.01 s"):
        await cluster.nodes[0].restart()
    await cluster.kill()


@pytest.mark.mosaik(storage="db://host/app?store={name}")
def test_name_in_url_is_unique_to_the_test_and_the_node(cluster: Cluster) -> None:
    for node in cluster:
        assert re.search(rf"store=test-[0-9a-f]{{8}}-{node.name}$", node.storage)


def test_plugin_uses_no_hook_style_that_breaks_an_old_pytest() -> None:
    assert not re.search(r"\bwrapper=True", (ROOT / "mosaik" / "pytest_plugin.py").read_text())


STORES = """
import pytest
on = lambda storage, **more: pytest.mark.mosaik(storage=storage, **more)
pytestmark = on("rocksdb")
URL = "db://ann:hunter2@host/app?token=hunter2"

@pytest.fixture
def check(request, cluster):
    assert cluster.nodes[0].storage.removeprefix("switched+").split(":")[0] in request.node.name

def test_module(check): pass
@on(["lmdb", URL, pytest.param("memory", id="in-memory"), None])
def test_list(check): pass
@on([])
def test_empty(check): pass
@pytest.mark.parametrize("cluster", ["lmdb", URL], indirect=True)
def test_indirect(check): pass
@pytest.mark.parametrize("name", [pytest.param("lmdb", marks=on("lmdb"))])
def test_marks(check, name): pass
@on(["lmdb", "sqlite"])
def test_late(request): request.getfixturevalue("cluster")
@on(URL, nodes=0)
def test_invalid(check): pass

class TestOwn:
    @pytest.fixture
    def cluster(self): pass
    @pytest.mark.parametrize("url", ["a://b?c=d"])
    def test_it(self, cluster, url): pass
"""
MASKED = "db://***@host/app?token=***"
NAMED_BY_PARAMETERS = {
    "test_indirect[lmdb]",
    f"test_indirect[{MASKED}]",
    "test_marks[lmdb]",
    "TestOwn::test_it[a://b?c=d]",
}


def ids_with(outcome: str, output: str) -> set[str]:
    return set(re.findall(rf"^{outcome} test_it.py::(\S+)", output, re.MULTILINE))


@pytest.mark.slow
def test_each_test_gets_the_store_in_its_id_or_fails_alone(tmp_path: Path) -> None:
    output = run(tmp_path, STORES).stdout
    listed = {f"test_list[{each}]" for each in ("lmdb", MASKED, "in-memory")}
    assert ids_with("PASSED", output) == {"test_module[rocksdb]", *listed, *NAMED_BY_PARAMETERS}
    assert "1 failed, 8 passed, 3 errors" in output
    assert "test_late names several stores" in output
    assert "hunter2" not in output


@pytest.mark.slow
def test_storage_option_replaces_markers_but_not_parameters(tmp_path: Path) -> None:
    output = run(tmp_path, STORES, "--mosaik-storage=one", "--mosaik-storage", "two").stdout
    names = ("module", "list", "empty")
    replaced = {f"test_{name}[{store}]" for name in names for store in ("one", "two")}
    assert ids_with("PASSED", output) == replaced | NAMED_BY_PARAMETERS


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.mosaik(nodes=1, storage=["no-such-backend", "python://?class=no_such:Store"])
async def test_start_fails_if_a_node_cannot_open_the_store(cluster: Cluster) -> None:
    with pytest.raises(ProcessEnded, match=r"no.such"):
        await cluster.__aenter__()


@needs_posix("a wrapper command")
@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.mosaik(nodes=1, wrapper=["env", "MOSAIK_STORAGE__URL=memory"])
async def test_start_fails_if_a_node_opens_another_store(cluster: Cluster) -> None:
    with pytest.raises(ConfigError, match=r"node-1 has opened memory, but the test names .*sqlite"):
        await cluster.__aenter__()


@pytest.fixture
def developer_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Configure mosaik in every way, each of which fails whatever reads it."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mosaik.toml").write_text("[")
    for name in ("CONFIG", "STORAGE__URL", "STORAGE_URL", "STORAGE__ENCRYPTION_KEY_FILE"):
        monkeypatch.setenv(f"MOSAIK_{name}", "missing")


@needs_posix("a wrapper command")
@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.usefixtures("developer_settings")
@pytest.mark.mosaik(nodes=1, wrapper=["sh", "-c", '[ "$MOSAIK_OTHER" ] && exec "$@"', "sh"])
async def test_nodes_get_only_the_settings_that_the_test_passes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_OTHER", "inherited")
    EncryptionKey.generate().write_file(cluster.directory / "own.key")
    cluster.nodes[0].settings["storage"]["encryption_key_file"] = "own.key"
    async with cluster, cluster.client() as client:
        applied = await client.execute(Map.Insert("a", "b"))
    logs = await cluster.read_logs(None)
    assert logs["node-1"][-1].index >= int(applied)


@pytest.mark.usefixtures("developer_settings")
def test_kit_encrypts_only_with_the_key_that_the_test_passes(tmp_path: Path) -> None:
    backend = BackendUnderTest("sqlite://{dir}/store")
    with backend.open(tmp_path / "plain") as store:
        assert not store.shared.keys
    backend.encryption_key_file = str(tmp_path / "own.key")
    EncryptionKey.generate().write_file(backend.encryption_key_file)
    with backend.open(tmp_path / "encrypted") as store:
        assert store.shared.keys


TALLY = """
from mosaik import Machine, command

class Tally(Machine, name="tally"):
    @command
    def first(self) -> int:
        return 1
    @command
    def second(self) -> int:
        return 2
"""
COVERED = """
import pytest
from tally import Tally

@pytest.mark.asyncio
@pytest.mark.mosaik(nodes=1, storage="memory", machine=Tally)
async def test_it(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with cluster:
        node = await cluster.leader()
        await node.execute(Tally.first())
        await node.restart()
        await node.wait_online()
        await node.execute(Tally.second())
    assert abs(node.process.exit_status) == 9
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "source"), [("", "tally"), ("branch = true", "."), ('patch = ["subprocess"]', ".")]
)
def test_code_on_killed_nodes_counts_as_covered(tmp_path: Path, settings: str, source: str) -> None:
    pytest.importorskip("pytest_cov")
    (tmp_path / "pyproject.toml").write_text(f"[tool.coverage.run]\n{settings}\n")
    (tmp_path / "tally.py").write_text(TALLY)
    result = run(tmp_path, COVERED, f"--cov={source}", "--cov-fail-under=100")
    assert result.returncode == 0, result.stdout


@pytest.mark.slow
def test_cluster_works_across_consecutive_event_loops(tmp_path: Path) -> None:
    result = run(
        tmp_path,
        "import asyncio, pytest\n"
        "from mosaik.machines import Counter, Map\n"
        "async def ask(cluster, what, asked):\n"
        "    async with cluster:\n"
        "        return await getattr(await cluster.leader(), what)(asked)\n"
        "@pytest.mark.mosaik(nodes=1)\n"
        "def test_it(cluster):\n"
        "    asyncio.run(ask(cluster, 'execute', Map.Insert('a', 'b')))\n"
        "    assert asyncio.run(ask(cluster, 'query', Map.Get('a'))) == 'b'\n",
    )
    assert result.returncode == 0, result.stdout


@pytest.mark.slow
def test_positional_marker_argument_is_rejected(tmp_path: Path) -> None:
    result = run(tmp_path, "import pytest\n@pytest.mark.mosaik(5)\ndef test_it(cluster): pass\n")
    assert "@pytest.mark.mosaik(5,) in test_it.py::test_it: use keyword arguments" in result.stdout


@pytest.mark.slow
def test_nodes_import_modules_from_project_paths(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\npythonpath = src\n")
    for directory, name in ((".", "rooted"), ("tests", "beside"), ("src", "packed")):
        (tmp_path / directory).mkdir(exist_ok=True)
        (tmp_path / directory / f"{name}.py").write_text(
            "from mosaik.machines import Counter as Tally"
        )
    lines = [
        "import asyncio, pytest",
        "from mosaik.machines import Counter",
        "pytestmark = pytest.mark.mosaik(nodes=1, storage='memory')",
        "async def count(cluster):",
        "    async with cluster:",
        "        return await (await cluster.leader()).execute(Counter.Increment(7))",
    ]
    for name in ("rooted", "beside", "packed"):
        lines += [
            f"@pytest.mark.mosaik(machine='{name}:Tally')",
            f"def test_{name}(cluster): assert asyncio.run(count(cluster))[1] == 7",
        ]
    result = run(tmp_path / "tests", "\n".join(lines))
    assert result.returncode == 0, result.stdout
    assert "3 passed" in result.stdout


@pytest.mark.slow
def test_module_in_test_package_does_not_shadow_stdlib_for_nodes(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    for name in ("__init__", "queue"):
        (tmp_path / "tests" / f"{name}.py").touch()
    (tmp_path / "tests" / "bank.py").write_text("from mosaik.machines import Counter as Bank")
    (tmp_path / "tests" / "test_bank.py").write_text(
        "import asyncio, pytest\n"
        "@pytest.mark.mosaik(nodes=1, storage='memory', machine='tests.bank:Bank')\n"
        "def test_it(cluster):\n"
        "    async def lead():\n"
        "        async with cluster: await cluster.leader()\n"
        "    asyncio.run(lead())\n"
    )
    result = run(tmp_path, "", "tests/test_bank.py")
    assert result.returncode == 0, result.stdout


@pytest.mark.slow
def test_fixture_kills_leftover_nodes_and_fails_test(tmp_path: Path) -> None:
    result = run(
        tmp_path,
        "import asyncio, pytest\n"
        "@pytest.mark.mosaik(nodes=1, storage='memory')\n"
        "def test_it(cluster, capsys):\n"
        "    async def begin():\n"
        "        await cluster.start()\n"
        "        with capsys.disabled(): print('pid', cluster.nodes[0].process.pid)\n"
        "    asyncio.run(begin())\n"
        "def test_its_proxy_is_gone():\n"
        "    import threading\n"
        "    for each in threading.enumerate():  # The fixture does not wait for them.\n"
        "        if each.name != 'MainThread': each.join(60)\n"
        "    assert [each.name for each in threading.enumerate()] == ['MainThread']\n",
    )
    assert result.returncode == 1, result.stdout
    assert "PASSED test_it.py::test_its_proxy_is_gone" in result.stdout
    assert "the test left node-1 running" in result.stdout
    pid = result.stdout.partition("pid ")[2].split()[0]
    with pytest.raises(ProcessLookupError):
        os.kill(int(pid), 0)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.mosaik(nodes=1, storage="memory")
async def test_fixture_is_available_in_this_project(cluster: Cluster) -> None:
    async with cluster:
        leader = await cluster.leader()
        assert leader is cluster.nodes[0]


REWRITING = """
import sys

def test_it():
    from mosaik.testing import MachineHarness

    def is_rewritten(name):
        return "@pytest_ar" in vars(sys.modules[name])

    assert is_rewritten(__name__)
    assert not is_rewritten("mosaik.machines.map") and not is_rewritten(MachineHarness.__module__)
    assert "mosaik.testing.harness" in sys.modules["conftest"].Hook.asked
    assert "mosaik.replica.driver" not in sys.modules
"""
CONFTEST = """
import sys
from importlib.machinery import PathFinder

import pytest

pytest.register_assert_rewrite("mosaik.machines", "mosaik.testing")  # as pytest does for a wheel

import mosaik.machines.map

class Hook:
    asked = []

    @classmethod
    def find_spec(cls, name, path, target=None):
        cls.asked.append(name)

sys.meta_path.insert(sys.meta_path.index(PathFinder), Hook)
"""


@pytest.mark.slow
def test_unit_test_loads_only_the_harness_without_rewriting_and_through_other_hooks(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    result = run(tmp_path, REWRITING)
    assert result.returncode == 0, result.stdout
