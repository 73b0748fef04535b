"""`Member`, and the response to a bug in its machine.

The tests of the lifespan do not use `members`, because their subject is where the group comes from.
"""

import asyncio
import shutil
from pathlib import Path

import pytest

from mosaik import CommandFailed, ConfigError, GroupKey, Machine, PermissionDenied, command
from mosaik.testing import MemoryGroup
from mosaik.web import Member, error_handler
from tests.client.settings import OVER_TLS
from tests.docs.pages import ROOT
from tests.support.fakes import KEY
from tests.support.members import Members
from tests.web.settings import VOLATILE


class Buggy(Machine, name="buggy"):
    total: int = 0

    @command
    def add(self, divisor: int) -> int:
        self.total += 1 // divisor
        return self.total


def test_group_before_the_lifespan_names_the_remedy() -> None:
    with pytest.raises(ConfigError, match="lifespan=member"):
        _ = Member(Buggy).group


@pytest.mark.real_time
async def test_second_lifespan_keeps_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MOSAIK_NETWORK__LISTEN", "127.0.0.1:0")
    shutil.copy(ROOT / "examples/orders/mosaik.toml", tmp_path)
    GroupKey.generate().write_file("group.key")
    member = Member(Buggy)
    for total in (1, 2):
        with member.override("mosaik.toml"):
            async with member.lifespan():
                assert (await member.group.execute(Buggy.add(1), timeout=60)).result == total


@pytest.mark.parametrize("named_by", ["default", "argument", "variable"])
async def test_lifespan_under_pytest_leaves_the_configured_data_alone(
    tmp_path, monkeypatch, named_by
):
    monkeypatch.chdir(tmp_path)
    shutil.copy(ROOT / "examples/orders/mosaik.toml", tmp_path)
    KEY.write_file("group.key")
    if named_by == "variable":
        monkeypatch.setenv("MOSAIK_CONFIG", "mosaik.toml")
    member = Member(Buggy, "mosaik.toml" if named_by == "argument" else None)
    with pytest.raises(ConfigError, match=r"override\(MemoryGroup.*override\(.test\.toml"):
        async with member.lifespan():
            pass
    assert {path.name for path in tmp_path.iterdir()} == {"group.key", "mosaik.toml"}


@pytest.mark.real_time
def test_override_gives_each_test_client_a_new_group_until_its_block_ends():
    fastapi = pytest.importorskip("fastapi")
    # `importorskip` also hides Starlette's warning that it prefers httpx2 to httpx.
    test_client = pytest.importorskip("fastapi.testclient").TestClient
    member = Member(Buggy)
    app = fastapi.FastAPI(lifespan=member.lifespan)

    @app.post("/")
    async def add():
        return (await member.group.execute(Buggy.add(1))).result

    with member.override(MemoryGroup(Buggy)):
        for _ in range(2):
            with test_client(app) as http:
                assert [http.post("/").json(), http.post("/").json()] == [1, 2]
    with pytest.raises(ConfigError, match="under pytest"), test_client(app):
        pass


async def test_override_refuses_a_machine_and_an_open_group():
    member = Member(Buggy)
    async with MemoryGroup(Buggy) as group:
        for source in (Buggy, group, None, ""):
            with pytest.raises(ConfigError, match="takes MemoryGroup"), member.override(source):
                pass


@pytest.mark.real_time
async def test_lifespan_never_replaces_the_group_of_a_test(tmp_path: Path) -> None:
    member = Member(Buggy, tmp_path / "real.toml")

    async def serve() -> None:
        async with member.lifespan():
            await member.group.execute(Buggy.add(1))

    async with MemoryGroup(Buggy) as member.group:
        await serve()
        with pytest.raises(ConfigError, match="ASGITransport"):
            await asyncio.to_thread(asyncio.run, serve())  # as Starlette's `TestClient` does
        assert (await member.group.execute(Buggy.add(1))).result == 2
    with pytest.raises(ConfigError, match="under pytest"):
        await serve()


@pytest.mark.real_time
async def test_member_with_a_credential_connects_and_has_only_its_rights(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.chdir(tmp_path)
    KEY.write_file("group.key")
    KEY.issue("web", role="read").write_file("web.key")
    monkeypatch.setenv("MOSAIK_GROUP__KEY_FILE", "group.key")
    server = await members.join(OVER_TLS, machine=Buggy)
    Path("mosaik.toml").write_text(
        f'network = {{ name = "app", bootstrap = ["{server.addresses[0]}"] }}\n'
        'group.key_file = "web.key"'
    )
    member = Member(Buggy)
    with member.override("mosaik.toml"):
        async with member.lifespan():
            with pytest.raises(PermissionDenied, match="'web' has the role read"):
                await member.group.execute(Buggy.add(1), timeout=60)


async def test_bug_goes_to_the_log_and_not_into_the_response(
    caplog: pytest.LogCaptureFixture, members: Members
) -> None:
    pytest.importorskip("starlette")
    group = (await members.start(VOLATILE, machine=Buggy)).group
    with pytest.raises(CommandFailed) as raised:
        await group.execute(Buggy.add(0))
    caplog.clear()
    response = await error_handler(None, raised.value)
    assert response.status_code == 500
    assert response.body == b'{"detail":"internal error; the request had no effect"}'
    assert "ZeroDivisionError" in caplog.text
