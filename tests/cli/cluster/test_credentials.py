"""``mosaik key issue`` and ``mosaik key revoke``, called in this process against an embedded member."""

import asyncio
import json
from pathlib import Path

import pytest

from mosaik import GroupKey
from mosaik.cli import main
from mosaik.machines import KeyValue
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import Members


def test_issue_checks_the_allowed_names_and_show_lists_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(line: str, status: int = 0) -> str:
        assert main(line.split()) == status, capsys.readouterr()
        return capsys.readouterr()[1 if status else 0]

    def configure(machine: str) -> None:
        Path("mosaik.toml").write_text(f'[group]\nkey_file = "group.key"\nmachine = "{machine}"\n')

    monkeypatch.chdir(tmp_path)
    KEY.write_file("group.key")
    issue = "key issue web --role write --output"
    configure("mosaik.machines:KeyValue")
    assert "--partial-prefixes" in run(f"{issue} part.key --prefix a", 1)
    run(f"{issue} part.key --prefix a --partial-prefixes")
    assert json.loads(run("key show part.key --json"))["prefixes"] == "a"
    assert "use --prefix" in run(f"{issue} web.key --allow Put", 2)
    configure("tests.client.shop:Shop")
    assert "did you mean place?" in run(f"{issue} web.key --allow count,plaec", 2)
    run(f"{issue} web.key --allow place,count --allow refund")
    run(f"{issue} new.key --allow later --allow-watch --key-file group.key")
    run(f"{issue} all.key")
    shown = (json.loads(run(f"key show {name}.key --json")) for name in ("web", "new", "all"))
    limits = [(each["allow"], each["watch"]) for each in shown]
    assert limits == [("count,place,refund", "no"), ("later", "yes"), ("any", "yes")]


async def test_issued_credential_works_until_it_is_revoked(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def run(line: str, status: int = 0) -> str:
        assert await asyncio.to_thread(main, line.split()) == status, capsys.readouterr()
        return capsys.readouterr()[1 if status else 0]

    monkeypatch.chdir(tmp_path)
    assert "--key-file" in await run("key issue web --role write --output web.key", 2)
    KEY.write_file("group.key")
    member = await members.add(OVER_TLS)
    Path("mosaik.toml").write_text(
        f'[network]\nname = "app"\nbootstrap = ["{member.addresses[0]}"]\n'
        '[group]\nkey_file = "group.key"\n'
    )
    await member.start(machine=KeyValue)
    await run("key issue web --role write --expires-in 90d --output web.key")
    assert json.loads(await run("key show web.key --json"))["role"] == "write"
    await run("kv put mode fast --key-file web.key")
    assert "needs the role operator" in await run("status --key-file web.key", 4)
    again = "key issue more --role operator --output more.key --key-file web.key"
    assert "needs the group key" in await run(again, 1)
    assert json.loads(await run("key revoke web --json")) == {"revoked": "web"}
    assert "is revoked" in await run("kv get mode --key-file web.key", 4)

    for name, path in ("app", "app.key"), ("api", "leaked"):
        await run(f"key issue {name} --role write --output {path}")
        assert json.loads(await run(f"key revoke {path} --json")) == {"revoked": name}
        assert "is revoked" in await run(f"kv get mode --key-file {path}", 4)

    await run("key issue team/a --role read --output team.key")
    for path in "missing.key", "team/a", "group.key":
        assert "add --by-name" in await run(f"key revoke {path}", 1)
    GroupKey.generate().issue("team/a", role="read").write_file("foreign.key")
    assert "another group key" in await run("key revoke foreign.key", 1)
    await run("kv get mode --key-file team.key")
    await run("key revoke team/a --by-name")
    assert "is revoked" in await run("kv get mode --key-file team.key", 4)
