"""A node with a fresh data directory does not bootstrap beside its group's logs on a server."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from mosaik import EncryptionKey, GroupTerminated
from mosaik.cli import main
from mosaik.machines import Counter
from mosaik.replica.bonds import bootstrap_guard
from mosaik.storage.framework.format import metadata
from tests.storage.durability.restarts import OTHER_KEY, SOLE, add, quick, refusal, run_remedy
from tests.support.members import Members, Settings

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.servers import ServerUnderTest

pytestmark = pytest.mark.slow


@pytest.fixture
def url(subject: ServerUnderTest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setattr(bootstrap_guard, "JOIN_TIMEOUT", 0.2)
    made = ServerUnderTest(subject.kind, subject.origin)
    yield made.base
    made.drop()


def test_printed_remedies_discard_or_continue_the_old_log(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_STORAGE__URL", url)  # Printed commands have no credentials.
    monkeypatch.chdir(tmp_path)
    add(tmp_path / "first", url)
    run_remedy(refusal(tmp_path / "second", url), "reset")
    assert add(tmp_path / "second", url) == 1
    error = refusal(tmp_path / "third", url)
    for command in re.findall(r"`mosaik (log (?:backup|restore) [^`]+)`", str(error)):
        words = [url if word == "URL" else word for word in shlex.split(command)]
        assert main([*words, *(["--yes"] if "restore" in words else [])]) == 0
    assert add(tmp_path / "DIR", url) == 2


def test_old_log_prevents_a_bootstrap_until_it_is_deleted(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(metadata, "FORMAT", 2)
        add(tmp_path / "old", f"{url}&store=old")
    message = str(refusal(tmp_path / "new", url))
    assert "`mosaik log convert`" in message
    assert "reset" not in message
    assert main(["storage", "delete", f"{url}&store=old", "--yes"]) == 0
    assert add(tmp_path / "new", url) == 1


def test_other_parameters_are_refused_but_another_key_is_not(url: str, tmp_path: Path) -> None:
    add(tmp_path / "old", url)
    assert "second cluster" in str(refusal(tmp_path / "new", url, heartbeat_interval=0.011))
    assert add(tmp_path / "other", url, key=OTHER_KEY) == 1


@pytest.mark.real_time
async def test_encrypted_log_prevents_a_bootstrap_but_not_a_join(
    url: str, members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    members.defaults.update(SOLE | Settings(storage=url))
    key = EncryptionKey.generate()
    first = await members.start(network={"encryption_key": key}, consensus=quick(max_voters=1))
    await first.group.execute(Counter.Increment(7))
    for other in (key, EncryptionKey.generate(), None):
        alone = await members.join(network={"encryption_key": other, "bootstrap": ()})
        with pytest.raises(GroupTerminated, match="second cluster"):
            await alone.group.when().online()
        await alone.stop()
    monkeypatch.setattr(bootstrap_guard, "JOIN_TIMEOUT", 5.0)
    late = await members.start(network={"encryption_key": key})
    assert (await late.group.inspect()).cluster_id == (await first.group.inspect()).cluster_id
