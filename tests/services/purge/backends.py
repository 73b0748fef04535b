"""Settings for a member on each backend, and the steps that leave the mark in its files."""

from pathlib import Path
from typing import Any, Final, Unpack

import pytest

from mosaik.config import MIN_ROW_MEMORY, BackupSection, Config
from tests.services.purge.people import MARK, People
from tests.support.members import Member, Members, Settings
from tests.support.probes import replica_of, requests_of

_MODULES: Final = {"memory": "mosaik", "sqlite": "sqlite3", "rocksdb": "rocksdict"}
_PATIENT: Final = {"election_timeout": 1, "query_timeout": 20}
ONE_VOTER: Final = _PATIENT | {"max_voters": 1}


def on(backend: str, **changes: Unpack[Settings]) -> Settings:
    """Return the settings of a member on a real network. One on SQLite keeps its rows in a file."""
    pytest.importorskip(_MODULES.get(backend, backend))
    return {
        "machine": People,
        "storage": backend,
        "network": {},
        "consensus": _PATIENT,
        "snapshots": {"keep": 2},
        "steps": lambda builder: builder.with_row_storage(
            "file" if backend == "sqlite" else "memory", memory=MIN_ROW_MEMORY
        ),
        **changes,
    }


def backed_up_to(bucket: Path) -> dict[str, Any]:
    """Create a directory, and return the arguments of a network that ships there at the usual interval."""
    bucket.mkdir()
    return {"config": Config(backup=BackupSection(url=bucket.as_uri()))}


async def store_and_delete(members: Members) -> None:
    first = members[0].group
    await first.execute(People.put(MARK), idempotency_key="first")
    for group in members.groups:
        await group.query(People.totals())
        await group.snapshot()
        if (files := replica_of(group).page_files) is not None and files.has_rows:
            assert files._job is not None
            await files._job
    # Without a session, so that the first command's result stays cached.
    await requests_of(first).execute(People.erase(MARK))


async def start_with_learner(members: Members, **consensus: Any) -> tuple[Member, Member]:
    """Return a voter and a learner that have stored and deleted the mark."""
    voter = await members.start(on("lmdb", consensus=ONE_VOTER | consensus))
    learner = await members.start(on("sqlite", consensus=ONE_VOTER | consensus))
    await store_and_delete(members)
    return voter, learner


def snapshot_files(member: Member) -> list[Path]:
    return sorted((member.directory / "snapshots").glob("*.snap"))
