"""A continuous backup that has several group ids: those of a rebind, or of several groups.

The nodes do without the harness, because they must use the configuration that the commands read.
"""

import asyncio
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest

from mosaik import GroupKey, Network
from mosaik.cli import main
from mosaik.errors import GroupTerminated
from mosaik.machines import Counter

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

CONFIG = """
[network]
name = "shop"
data_dir = "node"
[storage]
url = "sqlite"
[group]
key_file = "group.key"
machine = "mosaik.machines:Counter"
[groups.idle]
key_file = "idle.key"
machine = "mosaik.machines:Counter"
[consensus]
bootstrap_expect = 1
bootstrap_delay = 0.01
[backup]
url = "{url}"
interval = 0.05
"""


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(tmp_path)
    for name in ("group.key", "idle.key"):
        GroupKey.generate().write_file(name)
    (tmp_path / "bucket").mkdir()
    bucket = (tmp_path / "bucket").as_uri()
    Path("mosaik.toml").write_text(CONFIG.format(url=bucket))
    return bucket


def increment(name: str = "default") -> int:
    async def run() -> int:
        async with Network.from_config("mosaik.toml") as network, network.join(name) as group:
            await group.when().online()
            return int((await group.execute(Counter.Increment(1))).result)

    return asyncio.run(run())


def restore(url: str, *options: str) -> int:
    return main(["log", "restore", url, "--new-cluster", "--yes", *options])


def test_empty_node_with_other_parameters_does_not_bootstrap_beside_the_backup(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    increment()
    shutil.rmtree("node")
    monkeypatch.setenv("MOSAIK_CONSENSUS__ELECTION_TIMEOUT", "7")
    with pytest.raises(GroupTerminated, match=f"{url} already holds a backup"):
        increment()


@pytest.mark.parametrize(
    ("variable", "value"),
    [("MOSAIK_CONSENSUS__ELECTION_TIMEOUT", "7"), ("MOSAIK_GROUP__KEY_FILE", "new.key")],
)
def test_purge_and_restore_name_the_objects_from_before_a_rebind(
    url: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    variable: str,
    value: str,
) -> None:
    async def purge() -> tuple[str, ...]:
        async with Network.from_config("mosaik.toml") as network, network.join() as group:
            await group.when().online()
            return (await group.purge(backups=True)).obstacles

    increment()
    old = next(Path("bucket").glob("*.base")).name[:10]
    GroupKey.generate().write_file("new.key")
    monkeypatch.setenv(variable, value)
    assert main(["log", "rebind", "--config", "mosaik.toml", "--group", old]) == 0
    increment()
    assert any(url in each and f"begin with {old}" in each for each in asyncio.run(purge()))
    shutil.rmtree("node")
    assert restore(url, "--all-groups") == 1
    assert "--group default" in capsys.readouterr().err
    assert restore(url, "--group", old, "--dry-run") == 0
    assert "was rebound" in capsys.readouterr().err
    assert restore(url, "--group", "default") == 0
    assert increment() == 3


def test_restore_to_a_time_names_the_idle_group_and_a_remedy_that_works(
    url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    async def run() -> tuple[str, str]:
        async with (
            Network.from_config("mosaik.toml") as network,
            network.join() as busy,
            network.join("idle") as quiet,
        ):
            for group in (quiet, busy):
                await group.when().online()
                await group.execute(Counter.Increment(1))
            await asyncio.sleep(0.2)
            point = datetime.now(UTC).isoformat()
            await asyncio.sleep(0.2)
            await busy.execute(Counter.Increment(1))
            return quiet.id.hex()[:16], point

    idle, point = asyncio.run(run())
    shutil.rmtree("node")
    assert restore(url, "--all-groups", "--until", point) == 1
    assert f"group {idle}: " in capsys.readouterr().err
    assert restore(url, "--group", "default", "--until", point) == 0
    assert restore(url, "--group", idle) == 0
    assert (increment(), increment("idle")) == (2, 2)


def test_restore_of_all_groups_leaves_out_a_group_in_memory(
    url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    key = GroupKey.generate()

    async def use_cache() -> int:
        async with Network.from_config("mosaik.toml") as network:
            builder = network.groups().with_key(key).with_state_machine(Counter())
            async with builder.with_log_storage("memory").join() as group:
                await group.when().online()
                return int((await group.execute(Counter.Increment(1))).result)

    increment()
    assert [asyncio.run(use_cache()) for _ in range(2)] == [1, 1]
    shutil.rmtree("node")
    assert restore(url, "--all-groups") == 0
    assert "was kept in memory" in capsys.readouterr().err
    assert (increment(), asyncio.run(use_cache())) == (2, 1)
