"""A `Machine` in a node process: loaded by name, driven with JSON, traced and dumped."""

from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.testing import Cluster
from tests.machines.machine.seats import Booking, SeatsV2, Taken

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.real_time
@pytest.mark.slow
async def test_cluster_runs_a_machine_and_dump_shows_its_calls(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with Cluster(
        tmp_path,
        nodes=1,
        machine="tests.machines.machine.seats:SeatsV2",
        path=[ROOT],
        consensus={"bootstrap_delay": 0.05},
        instrumented=True,
    ) as cluster:
        node = await cluster.leader()
        await node.execute(SeatsV2.reserve("A1", "ann", meal="fish"))
        with pytest.raises(Taken, match="A1 is taken"):
            await node.execute(SeatsV2.reserve("A1", "bob"))
        await node.process.request("execute", value={"@": "reserve", "seat": "A2"})
        assert await node.query(SeatsV2.booking("A1")) == Booking("ann", ["fish"])
    assert main(["log", "dump", "sqlite", "--data-dir", str(node.data_dir)]) == 0
    assert '{"@":"reserve","seat":"A2","who":"guest"}' in capsys.readouterr().out
