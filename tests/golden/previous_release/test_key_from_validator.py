"""A collection that 0.15 runs with a key from a validator, and no validator that binds, needs a rebind."""

import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from tests.docs.pages import procedure
from tests.platforms import needs_posix

_APPLICATION = """
import asyncio, sys, mosaik
from mosaik.collections import Dict
from mosaik.groups import GroupConfig
from mosaik.tickets import Hs256, Jwt, JwtTicketBuilder

ISSUER = Hs256(bytes(range(32)))

def validator():
    return Jwt.with_key(ISSUER)

OLD = [validator().require_subject("workers")] if HAS_FIXED_SUBJECT else []

async def insert(step):
    async with mosaik.Network("test", data_dir="node") as node:
        tickets, builder = [validator()], JwtTicketBuilder(ISSUER).expires_in(3600)
        if "ticket" not in step:
            tickets, builder = OLD, builder.subject("workers")
        node.discovery().add_ticket(builder.build(node.peer))
        key = mosaik.GroupKey.from_validator(OLD[0] if OLD else validator())
        limits = Dict.writer(
            node, "limits", str, int, key=key, tickets=tickets,
            storage="sqlite", consensus=mosaik.ConsensusConfig(bootstrap_delay=0.1),
        )
        await limits.when().online()
        await limits.insert(step, 1)
        if step == "create":
            await limits.group.snapshot()
        report = await limits.group.inspect()
        print(report.group[:10], *(each.code for each in report.problems))
        print(*sorted(limits))

if __name__ == "__main__":
    if sys.argv[1] == "create" and not OLD:  # Only 0.14 created such a log.
        GroupConfig.is_unprotected = False
    asyncio.run(insert(sys.argv[1]))
"""


@pytest.mark.slow
@pytest.mark.timeout(600)
@needs_posix("env")
@pytest.mark.parametrize("has_fixed_subject", [False, True], ids=["no validator", "fixed subject"])
def test_refused_collection_is_unchanged_and_keeps_its_data_through_the_documented_rebind(
    installed: Callable[[str], Path],
    tmp_path: Path,
    has_fixed_subject: bool,
) -> None:
    old, program = installed("0.15"), tmp_path / "auth.py"
    program.write_text(_APPLICATION.replace("HAS_FIXED_SUBJECT", str(has_fixed_subject)))

    def run(release: Path, *arguments: str) -> list[str]:
        command = [*wrapper_of(release), sys.executable, *arguments]
        output = subprocess.check_output(command, cwd=tmp_path, text=True, stderr=subprocess.PIPE)
        return output.splitlines()

    def files() -> dict[Path, bytes]:
        """Return the node's files, without the lock, which has the id of the last process."""
        paths = (each for each in (tmp_path / "node").rglob("*") if each.name != "lock")
        return {each: each.read_bytes() for each in paths if each.is_file()}

    run(old, "auth.py", "create")
    before = files()
    with pytest.raises(subprocess.CalledProcessError) as refused:
        run(ROOT, "auth.py", "refused")
    assert "ConfigError: the collection 'limits'" in refused.value.stderr
    assert "`mosaik log rebind --require-ticket`" in refused.value.stderr
    assert files() == before

    status, keys = run(old, "auth.py", "restart")
    group, *problems = status.split()
    assert ("key_without_validator" in problems) != has_fixed_subject
    assert group in "".join(run(old, "-m", "mosaik", "log", "inspect", "sqlite", "--data-dir=node"))
    assert keys == "create restart"

    [[rebind]] = procedure("A key from a validator that tickets do not protect")
    values = {"DIR": "node", "ID": group, "app.auth:validator": "auth:validator"}
    run(old, "-m", *(values.get(each, each) for each in shlex.split(rebind)))
    status, _ = run(old, "auth.py", "ticket-old")
    assert "key_without_validator" not in status
    _, keys = run(ROOT, "auth.py", "ticket-new")
    assert keys == "create restart ticket-new ticket-old"
