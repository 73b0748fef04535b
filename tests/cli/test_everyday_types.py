"""The commands read and show URLs, addresses and zones as text, and mask secrets."""

import asyncio
import json
import sys
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path, PurePosixPath
from uuid import UUID

import pydantic
import pytest

from mosaik import Machine, Rejected, command
from mosaik.cli import main
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import Members

SECRET = "hunter2"
AT = "2026-10-25T02:30:00+01:00[Europe/Berlin]"


class Hook(pydantic.BaseModel, extra="allow"):
    url: pydantic.HttpUrl
    token: pydantic.SecretStr
    source: pydantic.IPvAnyAddress
    files: Sequence[PurePosixPath]
    owner: UUID | str
    at: datetime
    body: pydantic.JsonValue


class Hooks(Machine, name="hooks"):
    hooks: dict[str, Hook] = {}
    tokens: dict[pydantic.SecretStr, float] = {}

    @command
    def add(self, name: str, hook: Hook) -> Hook:
        self.hooks[name] = hook
        return hook

    @command
    def allow(self, token: pydantic.SecretStr, limit: float) -> pydantic.SecretStr:
        if limit < 0:
            raise Rejected("negative", token)
        self.tokens[token] = limit
        return token


@pytest.mark.real_time
async def test_commands_read_and_show_values_as_text_and_never_a_secret(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def run(line: str, *more: str, status: int = 0) -> str:
        assert await asyncio.to_thread(main, [*line.split(), *more]) == status, capsys.readouterr()
        output, errors = capsys.readouterr()
        assert SECRET not in output + errors
        assert SECRET.encode().hex() not in output + errors
        return output

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "hooks", sys.modules[__name__])
    KEY.write_file("group.key")
    hook = {
        "url": "https://a.example/x",
        "token": SECRET,
        "source": "2001:db8::1",
        "files": ["/srv/a"],
        "owner": "ann",
        "at": AT,
        "body": {"a": [1, None]},
        "more": "kept",
    }
    shown = hook | {"token": "**********"}
    member = await members.add(OVER_TLS, directory=Path("node"))
    Path("mosaik.toml").write_text(
        f'[network]\nname = "app"\nlisten = "{member.addresses[0]}"\n'
        '[group]\nkey_file = "group.key"\nmachine = "hooks:Hooks"\n'
    )
    group = await member.start(machine=Hooks, storage="sqlite")
    assert json.loads(await run("execute add", json.dumps({"name": "a", "hook": hook}))) == shown
    await run("execute add", json.dumps({"name": "a", "hook": hook | {"url": "x"}}), status=2)
    # JSON has no infinity, so the dump would fall back to the bytes of this entry.
    await group.execute(Hooks.allow(pydantic.SecretStr(SECRET), float("inf")))
    await group.execute(Hooks.allow(f"{SECRET}!", 1))  # type: ignore[arg-type]  # the mistake
    with pytest.raises(Rejected):
        await group.execute(Hooks.allow(pydantic.SecretStr(SECRET), -1))
    await group.backup("backup")
    await member.stop()
    row = json.loads(await run("state show hooks a --json --from backup"))
    assert row["value"] == {"@": "Hook", **shown}
    assert (await run("state show tokens --from backup")).count("**********") == 2
    assert AT in (await run("state history hooks --from backup")).splitlines()[0]
    for line in (
        "state history tokens --json --from backup",
        "log dump backup",
        "log dump backup --json",
    ):
        assert "**********" in await run(line)
