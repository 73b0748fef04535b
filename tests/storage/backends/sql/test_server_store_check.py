"""A node whose store on a database server was dropped does not start an empty log."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.storage.durability.restarts import add, refusal, run_remedy

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.application import remove_guard
from tests.storage.backends.sql.servers import ServerUnderTest

pytestmark = pytest.mark.slow


@pytest.fixture
def own(subject: ServerUnderTest) -> Iterator[ServerUnderTest]:
    """A schema or database that the test may drop."""
    made = ServerUnderTest(subject.kind, subject.origin)
    yield made
    made.drop()


def test_dropped_tables_are_refused_until_the_printed_reset(
    own: ServerUnderTest, tmp_path: Path
) -> None:
    assert add(tmp_path, own.base) == 1
    remove_guard(own)
    tables = f"SELECT table_name FROM information_schema.tables WHERE table_schema = '{own.space}'"
    for (table,) in own.execute(tables):
        own.execute(f"DROP TABLE {table}")
    error = refusal(tmp_path, own.base)
    assert "mosaik_stores does not exist" in error.found
    assert not own.execute(tables)
    run_remedy(error, "reset")
    assert add(tmp_path, own.base) == 1


def test_dropped_schema_or_database_is_refused(own: ServerUnderTest, tmp_path: Path) -> None:
    add(tmp_path, own.base)
    own.drop()
    assert "does not exist" in refusal(tmp_path, own.base).found


def test_changed_store_name_is_refused_until_the_printed_copy(
    own: ServerUnderTest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_STORAGE__URL", own.base)  # Printed commands have no credentials.
    add(tmp_path, own.base)
    run_remedy(refusal(tmp_path, f"{own.base}&store=renamed"), "copy")
    assert add(tmp_path, f"{own.base}&store=renamed") == 2


def test_directory_without_manifest_remembers_its_server(
    own: ServerUnderTest, tmp_path: Path
) -> None:
    add(tmp_path, own.base)
    shutil.rmtree(tmp_path / "manifest")
    assert "manifest does not list" in str(refusal(tmp_path, "sqlite", heartbeat_interval=0.011))
    assert add(tmp_path, own.base) == 2
