"""``mosaik stream``, called in this process against an embedded producer."""

import asyncio
import json
from pathlib import Path

import pytest

from mosaik import Network
from mosaik.cli import main
from tests.streams.support import KEY, Tick


async def test_commands_list_and_tail_what_their_key_opens(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    KEY.write_file(tmp_path / "key")
    with_key = ("--key-file", str(tmp_path / "key"))
    warnings: list[str] = []
    async with (
        Network("streams") as node,
        node.streams().produce(Tick, name="ticks", key=KEY) as private,
        node.streams().produce(bytes, name="news", public=True) as public,
    ):

        async def run(*arguments: str) -> tuple[int, str]:
            where = ("--network", "streams", "--bootstrap", node.addresses[0], "--timeout", "30")
            status = await asyncio.to_thread(main, ["stream", *arguments, *where])
            printed = capsys.readouterr()
            warnings.append(printed.err)
            return status, printed.out

        assert [it["stream"] for it in json.loads((await run("list", "--json"))[1])] == ["news"]
        assert f"ticks   private  {node.peer.short}" in (await run("list", *with_key))[1]
        assert await run("tail", "ticks") == (5, "")
        tailed, _ = await asyncio.gather(
            run("tail", "ticks", "-n", "1", *with_key), private.send(Tick("EURUSD", [1.5]))
        )
        assert tailed == (0, '{"pair": "EURUSD", "prices": [1.5]}\n')
        tailed, _ = await asyncio.gather(
            run("tail", "news", "-n", "1", *with_key), public.send(b"\xff")
        )
        assert tailed == (0, '"/w=="\n')
        assert "any node can feed" in warnings[-1]
