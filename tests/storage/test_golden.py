"""Tests that the stores of every released format still open and have the same contents."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec
import pytest

from mosaik.storage import list_backends, open_storage
from mosaik.storage.store.format.metadata import FORMAT
from tests.storage.golden.make import BACKENDS, PEER, Expected, place_of, read_all

GOLDEN = Path(__file__).with_name("golden")
PROBLEMS = {backend.scheme: backend.problem for backend in list_backends()}
FORMATS = sorted(path.name for path in GOLDEN.glob("format-*"))


def read_expected(name: str) -> list[Expected]:
    return msgspec.json.decode((GOLDEN / name / "expected.json").read_bytes(), type=list[Expected])


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("name", FORMATS)
def test_golden_store_opens_with_expected_contents(name: str, backend: str, tmp_path: Path) -> None:
    if problem := PROBLEMS.get(backend, "not registered"):
        pytest.skip(problem)
    shutil.copytree(GOLDEN / name, tmp_path, dirs_exist_ok=True)
    for _ in range(2):  # First as committed, then as this version has left it.
        store = open_storage(backend, peer=PEER, data_dir=tmp_path)
        identities = sorted(store.logs(), key=lambda each: each.group)
        found = [read_all(store.log(identity), identity) for identity in identities]
        for identity in identities:
            store.verify(store.log(identity))
        store.close()
        expected = read_expected(name)
        assert all(len(each.hard_state.store) == 16 for each in found)
        for index, each in enumerate(expected):
            if not each.hard_state.store:
                # Each backend chose this store id at random when it created the log.
                store_id = found[index].hard_state.store
                hard_state = msgspec.structs.replace(each.hard_state, store=store_id)
                expected[index] = msgspec.structs.replace(each, hard_state=hard_state)
        assert found == expected


def test_golden_store_exists_for_every_backend() -> None:
    for name in FORMATS:
        assert all(place_of(backend, GOLDEN / name).exists() for backend in BACKENDS)
    assert [f"format-{number}" for number in range(1, FORMAT + 1)] == FORMATS
