"""What the tests do when no database server can be found."""

import shutil
from pathlib import Path

import pytest

pytest.importorskip("sqlalchemy")
pytest.importorskip("testcontainers")

from tests.storage.backends.sql import servers
from tests.storage.backends.sql.servers import KINDS, Kind, find_or_skip


@pytest.fixture(params=["mariadb", "postgres"])
def kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Kind:
    """A kind of server that is unavailable: no URL, no programs, and no Docker engine."""
    chosen = KINDS[request.param]

    def nothing(*_: object, **__: object) -> None:
        """Find no program."""

    def not_started(chosen: Kind, settings: object = ()) -> servers.PrivateServer:
        raise servers.NoServer(f"{chosen.name} is not installed")

    monkeypatch.delenv(chosen.variable, raising=False)
    monkeypatch.setattr(shutil, "which", nothing)
    monkeypatch.setattr(servers, "start_private_server", not_started)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/no.sock")
    return chosen


@pytest.mark.slow_variants
def test_missing_server_skips_the_test_with_the_reason(
    kind: Kind, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("MOSAIK_REQUIRE", raising=False)
    with pytest.raises(pytest.skip.Exception, match="no Docker engine answers") as skipped:
        find_or_skip(kind)
    assert f"{kind.name}: {kind.variable} is not set; {kind.name} is not inst" in str(skipped.value)


@pytest.mark.slow
def test_missing_server_fails_the_test_if_required(
    kind: Kind, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_REQUIRE", f"shared-data,{kind.name}")
    with pytest.raises(pytest.fail.Exception, match=f"{kind.name} is required: .*no Docker engine"):
        find_or_skip(kind)
