"""The offline tools on the log of a `Machine`, which holds effects."""

import json
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from msgspec.structs import replace

from mosaik import BatchRejected, ConfigError, Machine, Rejected, command, query
from mosaik.admin.rebind import rebind_store
from mosaik.cli import main
from mosaik.machines import ApplyContext, Counter
from tests.replica.snapshots.sole_voter import force_new_cluster, running
from tests.support.probes import peer_of, replica_of


class Tokens(Machine, name="tokens"):
    issued: list[str] = []

    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        self.issued.append("new cluster")

    @command
    def issue(self, shares: int) -> str:
        if shares < 0:
            raise Rejected("too few")
        self.issued.append(uuid4().hex)
        return f"{100 // shares}%"

    @query
    def all(self) -> list[str]:
        return self.issued


class Renamed(Tokens, name="renamed"):
    pass


@pytest.mark.slow
async def test_dump_shows_each_command_with_its_outcome(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with running(tmp_path, Tokens()) as group:
        for _ in range(2):
            await group.execute(Tokens.issue(4), idempotency_key="once")
        with pytest.raises(BatchRejected):
            await group.execute_many([Tokens.issue(-1), Tokens.issue(0)])
    dump = ["log", "dump", "sqlite", "--data-dir", str(tmp_path)]
    assert main(dump) == 0
    text = capsys.readouterr().out
    assert """succeeded {"@":"issue","shares":4} -> '25%'""" in text
    assert "number 2, without its command" in text
    assert 'rejected {"@":"issue","shares":-1} -> too few' in text
    assert 'failed {"@":"issue","shares":0} -> ZeroDivisionError' in text
    assert "bytes of changes" in text
    assert main([*dump, "--json"]) == 0
    entries = map(json.loads, capsys.readouterr().out.splitlines())
    statuses = [each["outcome"]["status"] for each in entries if "outcome" in each]
    assert statuses == ["succeeded", "not_run", "rejected", "failed"]


@pytest.mark.slow_variants
@pytest.mark.parametrize("is_pruned", [False, True])
@pytest.mark.parametrize(("old", "new"), [(Tokens, Counter), (Counter, Tokens), (Tokens, Renamed)])
async def test_rebind_accepts_only_a_machine_of_the_same_kind(
    tmp_path: Path, old: Any, new: Any, is_pruned: bool
) -> None:
    node = tmp_path / "node"
    async with running(tmp_path / "other", new()) as group:
        opened = replica_of(group).opened
        assert opened is not None
        identity = opened.identity
    async with running(node, old(), keep=1) as group:
        identity = replace(identity, peer=peer_of(group))
        await group.execute(Tokens.issue(1) if old is Tokens else Counter.Increment(1))
        if is_pruned:
            await group.snapshot()
    if new is Renamed:
        rebind_store("sqlite", node, identity, new())
        async with running(node, new()) as group:
            assert len(await group.query(Tokens.all())) == 2
    else:
        with pytest.raises(ConfigError, match="Only a Machine logs the effects"):
            rebind_store("sqlite", node, identity, new())


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("tool", ["restore", "recover"])
async def test_new_cluster_keeps_the_effects_and_runs_its_hook_once(
    tmp_path: Path, tool: str, has_snapshot: bool
) -> None:
    node, file = tmp_path / "node", tmp_path / "backup"
    async with running(node, Tokens(), keep=1) as group:
        await group.execute(Tokens.issue(1))
        if has_snapshot:
            await group.snapshot()
        issued = await group.query(Tokens.all())
        await group.backup(file)
    if tool == "restore":
        node = tmp_path / "restored"
        assert (
            main(
                [
                    "log",
                    "restore",
                    str(file),
                    "sqlite",
                    "--data-dir",
                    str(node),
                    "--new-cluster",
                    "--yes",
                ]
            )
            == 0
        )
    else:
        force_new_cluster(node)
    for _ in range(2):
        async with running(node, Tokens()) as group:
            assert await group.query(Tokens.all()) == [*issued, "new cluster"]
