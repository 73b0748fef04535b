import shutil
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from mosaik import GroupKey
from mosaik.testing import Process, free_ports

HERE = Path(__file__).parents[1]


@pytest.mark.skipif(not shutil.which("git"), reason="git is needed to apply the patch")
async def test_old_trader_keeps_trading_through_a_rolling_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MOSAIK_NETWORK__BOOTSTRAP", ",".join(addresses))
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(tmp_path.parent))
    for name in ("book.py", "exchange.py", "mosaik.toml"):
        shutil.copy(HERE / name, tmp_path)
    GroupKey.generate().write_file("group.key")

    async def start(role: str, name: str) -> Process:
        process = Process([sys.executable, "exchange.py", role, name], log=tmp_path / f"{role}.log")
        stack.push_async_callback(process.kill)
        await process.start()
        return process

    async def wait_for_trade(taker: str) -> None:
        seen = len(ann.events)
        await ann.wait_for_event(lambda it: it.get("taker") == taker, after=seen, timeout=90)

    async with AsyncExitStack() as stack:
        matchers = [await start("matcher", address) for address in addresses]
        ann = await start("trader", "ann")
        for matcher in matchers:
            await matcher.wait_for_event("online", timeout=90)
        await wait_for_trade("ann")

        # From here on, each process that starts runs release 2.
        subprocess.run(["git", "apply", HERE / "release-2.patch"], check=True)  # noqa: ASYNC221
        ben = await start("trader", "ben")
        for matcher in matchers:
            assert matcher.is_running
            await matcher.kill()
            await matcher.start()
            await matcher.wait_for_event("online", timeout=90)
            await wait_for_trade("ann")
        await wait_for_trade("ben")
        await wait_for_trade("ann")
        assert all(process.is_running for process in (*matchers, ann, ben))
        assert not any(event.get("maker") == "ben" for event in ann.events)
