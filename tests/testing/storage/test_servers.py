"""The kit checks a store together with its server, which runs from a command."""

import os
import shutil
import signal
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from mosaik.errors import ConfigError, StorageLocked, StorageUnavailable
from mosaik.testing.storage import (
    BackendUnderTest,
    RuleOutcome,
)
from mosaik.testing.storage.worker import launcher
from tests.docs.pages import ROOT
from tests.testing.storage.running import run, skip_without_strace

URL = "python://127.0.0.1:{port}/{name}?class=redis_store:RedisStore"
REDIS = "redis-server --bind 127.0.0.1 --port {port} --dir {dir} --hz 100"
ALWAYS = "--appendonly yes --appendfsync always"
EVERYSEC = "--appendonly yes --appendfsync everysec"
NO_PERSISTENCE = "--appendonly no --save ''"


@pytest.fixture(autouse=True)
def example(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", [str(ROOT / "examples"), *sys.path])


def skip_without_redis() -> None:
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")


def on_redis(settings: str) -> BackendUnderTest:
    skip_without_redis()
    skip_without_strace("POWER-01")
    return BackendUnderTest(URL, server=f"{REDIS} {settings}")


@pytest.mark.slow
def test_redis_that_syncs_every_write_passes_kill_and_power_rules() -> None:
    backend = on_redis(ALWAYS)
    for rule in ("IDENT-01", "KILL-03", "KILL-04", "POWER-01", "POWER-02", "POWER-06"):
        result = run(rule, backend)
        assert result.outcome is RuleOutcome.PASSED, result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "rule", "detail"),
    [
        (EVERYSEC, "POWER-01", "incr.aof) without a completed sync"),
        (NO_PERSISTENCE, "KILL-04", "observed the state of step 0"),
    ],
    ids=["everysec", "no persistence"],
)
def test_unsafe_redis_fails(settings: str, rule: str, detail: str) -> None:
    result = run(rule, on_redis(settings))
    assert result.outcome is RuleOutcome.FAILED
    assert detail in result.detail


@pytest.mark.slow
def test_server_that_outlives_its_command_is_refused(tmp_path: Path) -> None:
    skip_without_redis()
    pid = tmp_path / "pid"
    backend = BackendUnderTest(URL, server=f"sh -c '{REDIS} & echo $! > {pid}; wait'")
    try:
        with pytest.raises(ConfigError, match="outlived its command"):
            backend.describe()
    finally:
        os.kill(int(pid.read_text()), signal.SIGKILL)


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("sh -c 'echo bad option; exit 1' {port}", "its output ends with 'bad option'"),
        ("no-such-server {port}", "cannot start the server.*no-such-server"),
    ],
)
def test_server_that_does_not_start_is_reported(command: str, message: str) -> None:
    with pytest.raises(StorageUnavailable, match=message):
        BackendUnderTest(URL, server=command).describe()


def test_open_waits_for_a_lock_only_on_a_server_and_not_forever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Mock()

    def open_after_one_refusal(url: str) -> object:
        replies = Mock(side_effect=[StorageLocked("a session is ending"), store])
        monkeypatch.setattr(launcher, "open_storage", replies)
        return BackendUnderTest(url).open(tmp_path, wait_for_lock=True)

    assert open_after_one_refusal("mine://host/{name}") is store
    with pytest.raises(StorageLocked):
        open_after_one_refusal("mine://{dir}/store")
    monkeypatch.setattr(launcher, "_LOCK_TIMEOUT", 0)
    with pytest.raises(StorageLocked):
        open_after_one_refusal("mine://host/{name}")


def test_server_command_without_port_placeholder_is_refused() -> None:
    with pytest.raises(ConfigError, match="in both the URL and the command"):
        BackendUnderTest(URL, server="redis-server --port 6379")
