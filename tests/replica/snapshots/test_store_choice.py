"""Snapshots must last as long as the log that they replace."""

from pathlib import Path

import pytest

from mosaik import ConfigError, SnapshotPolicy
from mosaik.replica.snapshots.store_choice import choose_store

SERVER = "postgresql://db/app"


def test_volatile_log_that_survives_a_clean_restart_refuses_memory() -> None:
    policy = SnapshotPolicy(url="memory")
    with pytest.raises(ConfigError, match="choose a durable snapshot store"):
        choose_store(policy, log_url=SERVER, volatile=True, owner=policy, data_dir=None)


@pytest.mark.parametrize(
    ("policy", "is_remote", "warns"),
    [
        (SnapshotPolicy(), True, True),
        (SnapshotPolicy(), False, False),
        (SnapshotPolicy(url="file"), True, False),
        (SnapshotPolicy(enabled=False), True, False),
    ],
)
def test_log_on_a_server_warns_that_its_snapshots_are_not(
    tmp_path: Path,
    policy: SnapshotPolicy,
    is_remote: bool,
    warns: bool,
    caplog: pytest.LogCaptureFixture,
) -> None:
    choose_store(
        policy, log_url=SERVER, volatile=False, owner=policy, data_dir=tmp_path, is_remote=is_remote
    )
    assert ("A backup of the database alone" in caplog.text) == warns


def test_policy_with_path_as_url_is_refused_with_the_url_to_write() -> None:
    with pytest.raises(ConfigError, match="is a path; write a directory as file:///a/path"):
        SnapshotPolicy(url="/a/path")
