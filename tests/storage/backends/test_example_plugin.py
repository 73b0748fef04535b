"""The example backend, installed as a separate distribution, passes every conformance rule."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from mosaik.machines import Counter
from mosaik.storage import Capability, list_backends, open_storage
from mosaik.testing.storage import BackendUnderTest, Guarantee, Rule, RuleOutcome, rules, run_rule
from tests.storage.backends import example_plugin
from tests.storage.support import PEER, entries, identity
from tests.support.fakes import FAST
from tests.support.members import Members

RULES = rules()
#: The rules that compacting before every commit puts under stress.
POWER_RULES = rules(Guarantee.POWER_SAFE)
#: Shared by all rules, because each backend under test starts a fork server.
STORE, COMPACTING = (
    BackendUnderTest(example_plugin.URL),
    BackendUnderTest(example_plugin.ALWAYS_COMPACTING),
)


@pytest.fixture(scope="module", autouse=True)
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    site = tmp_path_factory.mktemp("site")
    example_plugin.install(site)
    with pytest.MonkeyPatch.context() as patch:
        # pytest does not annotate this parameter.
        patch.syspath_prepend(str(site))  # pyright: ignore[reportUnknownMemberType]
        paths = [str(site), *filter(None, [os.environ.get("PYTHONPATH")])]
        patch.setenv("PYTHONPATH", os.pathsep.join(paths))  # for the processes that the kit starts
        yield site
    for name in [name for name in sys.modules if name.startswith("mosaik_storage_file")]:
        del sys.modules[name]


def assert_passes(rule: Rule, subject: BackendUnderTest) -> None:
    result = run_rule(rule, subject)
    if result.outcome is RuleOutcome.NOT_VERIFIED:
        pytest.skip(result.detail)
    assert result.outcome in {RuleOutcome.PASSED, RuleOutcome.NOT_APPLICABLE}, result.detail


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES, ids=[rule.id for rule in RULES])
def test_example_backend_passes_rule(rule: Rule) -> None:
    assert_passes(rule, STORE)


@pytest.mark.campaign
@pytest.mark.parametrize("rule", POWER_RULES, ids=[rule.id for rule in POWER_RULES])
def test_example_backend_passes_rule_when_compacting_on_every_commit(rule: Rule) -> None:
    assert_passes(rule, COMPACTING)


@pytest.mark.slow
def test_example_backend_declares_all_capabilities(tmp_path: Path) -> None:
    store = open_storage(f"file://{tmp_path}/store.log", peer=PEER)
    assert store.describe().capabilities == frozenset(Capability)
    store.close()


@pytest.mark.slow
def test_example_backend_is_listed_with_its_distribution() -> None:
    (found,) = [each for each in list_backends() if each.scheme == "file"]
    assert (found.distribution, found.importable) == ("mosaik-storage-file", True)


def test_example_store_file_is_private_to_its_owner(tmp_path: Path) -> None:
    path = tmp_path / "store.log"
    store = open_storage(f"file://{path}", peer=PEER)
    store.log(identity()).append(entries(3))
    store.close()
    assert path.stat().st_mode & 0o077 == 0


@pytest.mark.slow
async def test_group_on_example_backend_keeps_its_log_across_restarts(
    members: Members, tmp_path: Path
) -> None:
    for start in range(3):
        member = await members.start(network={}, directory=tmp_path, storage="file", consensus=FAST)
        group = member.group
        assert await group.query(Counter.Value()) == start * 10
        await group.execute_many([Counter.Increment(1)] * 10)
        await member.stop()
    assert tmp_path.joinpath("file").exists()


@pytest.mark.slow
def test_example_package_passes_its_own_tests() -> None:
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "tests/test_store.py",
    ]
    done = subprocess.run(
        command, cwd=example_plugin.PACKAGE, capture_output=True, text=True, timeout=50, check=False
    )
    assert done.returncode == 0, done.stdout


def test_example_package_depends_only_on_mosaik(installed: Path) -> None:
    (metadata,) = installed.glob("mosaik_storage_file-*.dist-info/METADATA")
    required = [
        line for line in metadata.read_text().splitlines() if line.startswith("Requires-Dist")
    ]
    assert [line for line in required if "extra ==" not in line] == [
        "Requires-Dist: mosaik-raft>=0.15.0"
    ]
