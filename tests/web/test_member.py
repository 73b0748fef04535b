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
        async with member.lifespan():
            assert (await member.group.execute(Buggy.add(1), timeout=60)).result == total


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
    with pytest.raises(ConfigError, match=r"real\.toml"):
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
