"""A node with a fresh data directory does not bootstrap beside its group's logs on a server."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from mosaik import EncryptionKey, GroupTerminated, Network
from mosaik.cli import main
from mosaik.machines import Counter
from mosaik.replica.bonds import bootstrap_guard
from mosaik.storage.framework.format import metadata
from tests.storage.durability.restarts import OTHER_KEY, add, join, refusal, run_remedy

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
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def node(name: str, key: EncryptionKey | None, *bootstrap: str) -> Network:
        return Network("test", data_dir=tmp_path / name, encryption_key=key, bootstrap=bootstrap)

    key = EncryptionKey.generate()
    async with node("first", key) as first, join(first, url, max_voters=1) as group:
        await group.when().online()
        await group.execute(Counter.Increment(7))
        for number, other in enumerate([key, EncryptionKey.generate(), None]):
            async with node(str(number), other) as alone, join(alone, url) as refused:
                with pytest.raises(GroupTerminated, match="second cluster"):
                    await refused.when().online()
        monkeypatch.setattr(bootstrap_guard, "JOIN_TIMEOUT", 5.0)
        async with node("late", key, *first.addresses) as late, join(late, url) as member:
            await member.when().online()
            assert (await member.inspect()).cluster_id == (await group.inspect()).cluster_id
