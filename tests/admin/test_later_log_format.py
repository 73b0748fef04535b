"""A backup of a log in a later format is refused as such, and is neither restored nor called corrupt."""

import asyncio
from functools import partial
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.primitives.hard_state import LOG_FORMAT, HardState
from mosaik.storage.backup.bucket.bucket import open_bucket
from mosaik.storage.backup.bucket.run_format import RunHeader
from tests.storage.backup.bucket import logs


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
@pytest.mark.parametrize("later", ["file", "base", "run"])
def test_restore_of_a_later_log_format_is_refused_and_writes_nothing(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    later: str,
    options: list[str],
) -> None:
    cls = RunHeader if later == "run" else HardState
    monkeypatch.setattr(logs, cls.__name__, partial(cls, log_format=LOG_FORMAT + 1))
    (tmp_path / "bucket").mkdir()
    bucket, log = open_bucket((tmp_path / "bucket").as_uri()), logs.Log()
    base = asyncio.run(log.put_base(bucket, 0, 10))
    asyncio.run(log.put_run(bucket, 10, 20))
    source = str(tmp_path / "bucket" / base.name) if later == "file" else bucket.url
    data_dir = tmp_path / "data"
    assert main(["log", "restore", source, "sqlite", "--data-dir", str(data_dir), *options]) == 1
    error = capsys.readouterr().err
    assert f"has format {LOG_FORMAT + 1}" in error
    assert "corrupt" not in error
    assert not data_dir.exists()
