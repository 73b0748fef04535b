"""What a member of the previous release does with a writer's correction, and with the role repair."""

from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik import Client
from mosaik.client.connection import connect
from mosaik.client.settings import open_transport
from mosaik.errors import DialError
from mosaik.machines.machine.evaluation.corrections import Correct
from mosaik.primitives.pack import Pack
from mosaik.services.server.wire import Kind, Outcome
from mosaik.testing import Cluster
from tests.client.raw_links import ask
from tests.golden.previous_release import mixed_group as mixed
from tests.golden.previous_release.machines import Ledger
from tests.platforms import needs_posix

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.timeout(900), needs_posix("env")]


async def test_previous_release_forwards_no_correction_that_runs(
    tmp_path: Path, previous: Path
) -> None:
    cluster = Cluster(
        tmp_path,
        machine=f"{Ledger.__module__}:Ledger",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=wrapper_of(Path()),
    )
    new, old, _ = cluster
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await mixed.start((node, previous if node is old else ROOT) for node in cluster)
        await mixed.lead(cluster, new)
        writer, repair = (
            Client(cluster.network, machine=Ledger(), bootstrap=[old.address], key=key)._credentials
            for key in (
                cluster.key.issue("web", role="write"),
                cluster.key.issue("ada", role="repair"),
            )
        )
        transport = open_transport(None, writer)
        stack.push_async_callback(transport.close)
        link = (await connect(transport, old.address, writer)).link
        call = msgspec.msgpack.encode(Correct("why", '[null, "[]"]'))
        assert (await ask(link, Kind.COMMAND, call)).outcome is Outcome.ERROR
        reply = await ask(link, Kind.COMMAND, msgspec.msgpack.encode(Pack([call])))
        assert (reply.outcome, msgspec.msgpack.decode(reply.data)) == (Outcome.RESULT, 0)
        with pytest.raises(DialError, match="role repair"):
            await connect(transport, old.address, repair)
