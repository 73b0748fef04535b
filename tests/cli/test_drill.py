"""``mosaik drill`` starts the machine from a backup, and touches nothing else that is configured.

The node joins with `Network.join`, because it must use the configuration that the drill reads.
"""

import asyncio
import json
import os
import shutil
import socket
import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import time_machine

from mosaik import EncryptionKey, Group, GroupKey, Machine, Network, TaskRun, command, task
from mosaik.cli import drill, main
from mosaik.machines import ApplyContext, Counter
from mosaik.primitives.hard_state import LogId
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from tests.storage.backup.bucket.short import end_listings_early

pytestmark = pytest.mark.real_time

#: What the application's code has done outside its machine.
effects: list[str] = []


@task
async def mail(run: TaskRun) -> None:
    effects.append(f"task {run.id}")


class Shop(Machine, name="shop", tasks=[mail]):
    orders: int = 0

    @command
    def order(self) -> None:
        self.orders += 1
        self.schedule(Shop.remind(), after=3600, key="reminder")
        mail.using(after=3600).enqueue()

    @command
    def remind(self) -> None:
        effects.append("timer")


class Fragile(Shop):
    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        assert "FRAGILE" not in os.environ, (context, origin)


class Own(Counter):
    def apply(self, command: Any, context: ApplyContext) -> int:
        return super().apply(command, context)


class WithFiles(Counter):
    def __init__(self, path: str = "production") -> None:
        super().__init__()
        effects.append(path)

    def last_applied(self) -> LogId | None:
        return None


def elsewhere() -> WithFiles:
    return WithFiles("elsewhere")


CONFIG = """
[network]
name = "shop"
data_dir = "node"
[storage]
url = "lmdb"
encryption_key_file = "encryption.key"
[snapshots]
url = "{directory}/snapshots"
[group]
key_file = "group.key"
machine = "{module}:{machine}"
[consensus]
bootstrap_expect = 1
bootstrap_delay = 0.01
[backup]
url = "{directory}/bucket"
"""


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bucket").mkdir()
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    GroupKey.generate().write_file("group.key")
    EncryptionKey.generate().write_file("encryption.key")


def run_production(machine: str, request: Any) -> int:
    """Execute one command, back it up to the bucket and to a file, and return its index."""
    names = {"directory": Path.cwd().as_uri(), "module": __name__, "machine": machine}
    Path("mosaik.toml").write_text(CONFIG.format(**names))

    async def run() -> int:
        async with Network.from_config("mosaik.toml") as network, network.join() as group:
            await group.when().online()
            index = int(await group.execute(request))
            await group.backup("app.backup")
            return index

    index = asyncio.run(run())
    effects.clear()
    return index


def files() -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in Path().rglob("*")}


def test_drill_reports_the_point_and_has_no_effect(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    index = run_production("Shop", Shop.order())
    before, wait = files(), drill._wait_until_online

    async def wait_for_overdue_work(group: Any) -> None:
        await wait(group)
        await asyncio.sleep(0.3)

    def bind(*_: object) -> None:
        effects.append("socket")

    monkeypatch.setattr(drill, "_wait_until_online", wait_for_overdue_work)
    monkeypatch.setattr(socket.socket, "bind", bind)
    with time_machine.travel(datetime.now(UTC) + timedelta(hours=2)):
        assert main(["drill", "--json", "--until", str(index)]) == 0
    output = capsys.readouterr()
    assert (effects, output.err) == ([], "")
    assert files() == before
    assert json.loads(output.out)["groups"][0]["index"] == index


def test_drill_fails_if_the_listing_ends_early(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    run_production("Shop", Shop.order())
    end_listings_early(monkeypatch, 0)
    for options in ([], ["--until", "1"]):
        assert main(["drill", *options]) == 1
        assert "ends early" in capsys.readouterr().err


@pytest.mark.slow
def test_json_says_if_the_end_of_the_backup_is_unverified(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def drilled() -> dict[str, object]:
        assert main(["drill", "--json"]) == 0
        (group,) = json.loads(capsys.readouterr().out)["groups"]
        return dict(group)

    run_production("Shop", Shop.order())
    assert "end_verified" not in drilled()
    Path("bucket", END_MARKER).unlink()
    assert drilled().get("end_verified") is False


@pytest.mark.slow
def test_drill_fails_for_a_corrupt_file_and_for_other_parameters(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    index = run_production("Counter", Counter.Increment(1))
    assert main(["drill", "app.backup"]) == 0
    assert capsys.readouterr().out.startswith(f"group default: restored index {index} (")
    Path("app.backup").write_bytes(Path("app.backup").read_bytes()[:-1])
    assert main(["drill", "app.backup"]) == 1
    assert "corrupt" in capsys.readouterr().err
    monkeypatch.setenv("MOSAIK_CONSENSUS__ELECTION_TIMEOUT", "7")
    assert main(["drill"]) == 1
    assert "no group" in capsys.readouterr().err


@pytest.mark.slow
def test_drill_fails_if_the_machine_cannot_replay_the_log(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    run_production("Own", Counter.Increment(1))
    monkeypatch.setattr(Own, "apply", Mock(side_effect=ZeroDivisionError, __module__=__name__))
    assert main(["drill", "--machine", f"{__name__}:Own"]) == 1
    assert "ZeroDivisionError" in capsys.readouterr().err


@pytest.mark.slow
def test_drill_fails_if_the_machine_cannot_begin_a_new_cluster(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    run_production("Fragile", Fragile.order())
    monkeypatch.setenv("FRAGILE", "1")
    inspect = Group.inspect

    async def lose_patience_at_the_failure(group):
        report = await inspect(group)
        if any("on_new_cluster" in each.message for each in report.problems):
            monkeypatch.setattr(drill, "_STALL_TIMEOUT", 0)
        return report

    monkeypatch.setattr(Group, "inspect", lose_patience_at_the_failure)
    assert main(["drill"]) == 1
    assert "on_new_cluster" in capsys.readouterr().err


@pytest.mark.slow
def test_drill_needs_no_ticket_of_its_own(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert main(["key", "generate", "issuer.key", "--kind", "es256", "--public", "issuer.pub"]) == 0
    monkeypatch.setenv("MOSAIK_GROUP__ISSUER_KEYS", "issuer.pub")
    run_production("Counter", Counter.Increment(1))
    monkeypatch.setenv("MOSAIK_GROUP__TICKET_FILE", "unreadable.ticket")
    capsys.readouterr()
    assert main(["drill"]) == 0
    assert not capsys.readouterr().err


@pytest.mark.slow_variants
@pytest.mark.parametrize(("machine", "safe"), [("WithFiles", "elsewhere"), ("Own", "Own")])
def test_state_machine_of_the_application_runs_only_if_it_is_named(
    capsys: pytest.CaptureFixture[str], machine: str, safe: str
) -> None:
    run_production(machine, Counter.Increment(1))
    assert main(["drill"]) == 1
    assert "--machine" in capsys.readouterr().err
    if machine != safe:
        assert main(["drill", "--machine", f"{__name__}:{machine}"]) == 1
    assert main(["drill", "--machine", f"{__name__}:{safe}"]) == 0
    assert "production" not in effects


@pytest.mark.slow
def test_drill_proves_each_cluster_and_names_the_one_that_fails(
    capsys: pytest.CaptureFixture[str],
) -> None:
    index = run_production("Counter", Counter.Increment(1))
    old = next(Path("bucket").glob("*.base"))
    shutil.rmtree("node")
    assert (
        main(["log", "restore", Path("bucket").absolute().as_uri(), "--new-cluster", "--yes"]) == 0
    )
    assert "remove [backup]" in capsys.readouterr().err
    Path("app.backup").unlink()
    run_production("Counter", Counter.Increment(1))
    assert main(["drill", "--json"]) == 0
    assert len({it["cluster_id"] for it in json.loads(capsys.readouterr().out)["groups"]}) == 2
    assert main(["drill", "--until", str(index)]) == 1
    assert "shipped since" in capsys.readouterr().err
    old.write_bytes(b"rot")
    assert main(["drill"]) == 1
    assert f"cluster {old.name.split('-')[3]} has failed" in capsys.readouterr().err
