"""``mosaik storage check`` on an S3 bucket."""

import json
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.cli.storage import check_bucket
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from tests.storage.snapshots.s3_server import KEY_ID, s3_url, serve_s3


@pytest.mark.slow
def test_check_makes_durability_conditional_and_leaves_the_bucket_as_it_was(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    existing = tmp_path / "bucket" / "app" / "a"
    existing.parent.mkdir(parents=True)
    existing.write_text("kept")
    with serve_s3(tmp_path) as endpoint:
        assert main(["storage", "check", s3_url(endpoint, "bucket/app")]) == 0
        out = capsys.readouterr().out
        assert main(["storage", "check", s3_url(endpoint, "bucket", secret="wrong")]) != 0
    assert "403" in capsys.readouterr().err
    assert "verified      12 of 12 passed\ndurable               if the server syncs\n" in out
    assert KEY_ID not in out
    assert [each.read_text() for each in tmp_path.rglob("*") if each.is_file()] == ["kept"]


@pytest.mark.slow
def test_check_fails_a_server_that_deletes_nothing(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    class NeverDeletes(MemorySnapshotStore):
        async def delete(self, name: str) -> None: ...

    def open_store(url: str, data_dir: None) -> NeverDeletes:
        return NeverDeletes()

    monkeypatch.setattr(check_bucket, "open_snapshot_store", open_store)
    assert main(["storage", "check", "s3://bucket", "--json"]) == 1
    card = json.loads(capsys.readouterr().out)
    assert card["verdicts"] == {"functional": "failed", "durable": "if the server syncs"}
    failed = [each["rule"] for each in card["results"] if each["outcome"] == "failed"]
    assert failed == ["delete_removes_only_its_object"]


def test_check_fails_a_server_whose_listing_ends_after_a_page_with_deleted_keys(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    class Versioned(MemorySnapshotStore):
        def __init__(self) -> None:
            super().__init__()
            self.deleted: set[str] = set()

        async def delete(self, name: str) -> None:
            self.deleted.add(name)
            await super().delete(name)

        async def names(self, prefix: str) -> list[str]:
            names = await super().names(prefix)
            page = sorted({*names, *self.deleted})[:1000]
            return [*{*page} & {*names}] if len(self.deleted & {*page}) > 1 else names

    stores: list[Versioned] = []

    def open_store(url: str, data_dir: None) -> Versioned:
        stores.append(Versioned())
        return stores[-1]

    monkeypatch.setattr(check_bucket, "open_snapshot_store", open_store)
    assert main(["storage", "check", "s3://bucket", "--json"]) == 1
    results = json.loads(capsys.readouterr().out)["results"]
    failed = [each["rule"] for each in results if each["outcome"] == "failed"]
    assert failed == ["long_listing_is_complete_after_deletions"]
    assert not max(stores, key=lambda each: len(each.deleted))._objects


def test_check_of_a_bucket_refuses_options_for_logs(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["storage", "check", "s3://bucket", "--quick"]) == 1
    assert "no option but --json" in capsys.readouterr().err
