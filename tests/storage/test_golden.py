"""Tests that the golden stores still open with the same contents, and that an older format is refused."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from mosaik.errors import StorageMismatch
from mosaik.storage import list_backends, open_storage
from mosaik.storage.store.format import metadata
from tests.storage.golden.make import BACKENDS, PEER, Expected, read_all
from tests.storage.support import entries
from tests.storage.support import identity as log_identity

GOLDEN = Path(__file__).with_name("golden") / f"format-{metadata.FORMAT}"
PROBLEMS = {backend.scheme: backend.problem for backend in list_backends()}


def read_expected() -> list[Expected]:
    return msgspec.json.decode((GOLDEN / "expected.json").read_bytes(), type=list[Expected])


@pytest.mark.parametrize("backend", BACKENDS)
def test_golden_store_opens_with_expected_contents(backend: str, tmp_path: Path) -> None:
    if problem := PROBLEMS.get(backend, "not registered"):
        pytest.skip(problem)
    shutil.copytree(GOLDEN, tmp_path, dirs_exist_ok=True)
    for _ in range(2):  # First as committed, then as this version has left it.
        store = open_storage(backend, peer=PEER, data_dir=tmp_path)
        identities = sorted(store.logs(), key=lambda each: each.group)
        found = [read_all(store.log(identity), identity) for identity in identities]
        for identity in identities:
            store.verify(store.log(identity))
        store.close()
        expected = read_expected()
        assert all(len(each.hard_state.store) == 16 for each in found)
        for index, each in enumerate(expected):
            if not each.hard_state.store:
                # Each backend chose this store id at random when it created the log.
                store_id = found[index].hard_state.store
                hard_state = msgspec.structs.replace(each.hard_state, store=store_id)
                expected[index] = msgspec.structs.replace(each, hard_state=hard_state)
        assert found == expected


def test_store_of_an_older_format_is_refused_and_left_untouched(
    durable_backend: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours, current = log_identity(peer=PEER), metadata.FORMAT
    monkeypatch.setattr(metadata, "FORMAT", 1)
    with closing(open_storage(durable_backend, peer=PEER, data_dir=tmp_path)) as store:
        store.log(ours).append(entries(3))
    monkeypatch.setattr(metadata, "FORMAT", current)
    with pytest.raises(StorageMismatch, match="has format 1"):
        open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    monkeypatch.setattr(metadata, "FORMAT", 1)
    with closing(open_storage(durable_backend, peer=PEER, data_dir=tmp_path)) as store:
        assert store.log(ours).get_range(1, 3) == entries(3)
