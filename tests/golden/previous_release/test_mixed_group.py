"""A group that has a member of the previous release: its tokens, default store and protocol."""

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik import Client, Offline, OutcomeUnknown
from mosaik.machines import Map
from mosaik.protocol.versions import SUPPORTED
from mosaik.testing import Cluster, ClusterNode
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.golden.previous_release.machines import Currency, Ledger, Payment, numbers, read_tokens
from tests.golden.previous_release.mixed_group import lead, operator_of, start
from tests.platforms import needs_posix
from tests.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real_time,
    pytest.mark.timeout(900),
    needs_posix("env"),
]


async def test_group_in_memory_keeps_its_tokens_rising_under_both_releases(
    tmp_path: Path, previous: Path
) -> None:
    def tokens() -> list[int]:
        return [token for used in read_tokens(tmp_path).values() for token, _ in used]

    cluster = Cluster(
        tmp_path,
        storage="memory",
        machine=f"{Ledger.__module__}:traced_ledger",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        snapshots={"keep": 1},
        wrapper=wrapper_of(Path()),
    )
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start((node, ROOT) for node in cluster)
        await until(tokens, TIMEOUT)
        assert 10**15 < tokens()[0] < 2**53
        # The lowest id proposes the bootstrap.
        first, second, last = sorted(cluster, key=lambda node: node.peer)

        # A rollback. The old member gets a snapshot that has the origin, and passes it on as the leader.
        await lead(cluster, first)
        await last.stop(timeout=TIMEOUT)
        async with operator_of(cluster) as operator:
            for node in first, second:
                await operator.snapshot(node.address)
        await start([(last, previous)])
        await lead(cluster, last)
        await second.stop(timeout=TIMEOUT)
        await start([(second, ROOT)])
        async with operator_of(cluster) as operator:
            assert (await operator.status(second.address)).activity.counters.snapshot_bytes_received
        assert "not the expected file" not in log_of(second)

        def has_more_tokens_than(count: int) -> bool:
            return len(tokens()) > count

        # A new cluster of both releases, once with each of them as the proposer.
        for proposer, others in (previous, ROOT), (ROOT, previous):
            await cluster.kill()
            earlier = len(tokens())
            await start([(first, proposer), (second, others), (last, others)])
            await until(partial(has_more_tokens_than, earlier), TIMEOUT)
        assert tokens() == sorted({*tokens()})


async def test_upgrade_in_turn_under_load_survives_a_kill_of_all(
    tmp_path: Path, previous: Path
) -> None:
    cluster = Cluster(
        tmp_path,
        machine=f"{Ledger.__module__}:numbers",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=wrapper_of(Path()),
    )
    for node in cluster:
        del node.settings["storage"]
    acknowledged: list[str] = []

    async def write(client, name: int) -> None:
        for number in count():
            with suppress(Offline, OutcomeUnknown):
                await client.execute(Map.Insert(key := f"{name}/{number}", number))
                acknowledged.append(key)
            await asyncio.sleep(0.01)

    async def more_writes() -> None:
        goal = len(acknowledged) + 50
        await until(lambda: len(acknowledged) > goal, TIMEOUT)

    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start((node, previous) for node in cluster)
        client = Client(
            cluster.network, bootstrap=cluster.addresses, key=cluster.key, machine=numbers()
        )
        await stack.enter_async_context(client)
        async with asyncio.TaskGroup() as tasks:
            writers = [tasks.create_task(write(client, name)) for name in range(4)]
            first, second, third = cluster
            for node, end in (first, first.kill), (second, second.stop), (third, third.kill):
                await more_writes()
                assert (node.data_dir / "sqlite.db").exists()
                await end()
                await start([(node, ROOT)])
            await more_writes()
            await cluster.kill()
            for writer in writers:
                writer.cancel()

        # A rollback.
        await start([(first, previous), (second, ROOT), (third, ROOT)])
        await lead(cluster, first)
        found = await asyncio.gather(*(client.query(Map.Get(key)) for key in acknowledged))
        assert found == [int(key.partition("/")[2]) for key in acknowledged]


async def test_all_members_go_back_after_the_log_and_a_snapshot_have_recorded_the_new_protocol(
    tmp_path: Path, previous: Path
) -> None:
    cluster = Cluster(
        tmp_path,
        machine=f"{Ledger.__module__}:Ledger",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        snapshots={"keep": 1},
        wrapper=wrapper_of(Path()),
    )
    for node in cluster:
        node.settings["logging"] = {"level": "info"}
    first, second, third = cluster
    record = f"every member speaks protocol version {SUPPORTED.highest} "
    client = partial(
        Client, cluster.network, bootstrap=cluster.addresses, key=cluster.key, machine=Ledger()
    )
    paid: list[Payment] = []

    async def pay_and_audit() -> None:
        paid.append(Payment("payer", len(paid), Decimal(1), Currency.EUR, datetime.now(UTC)))
        async with client() as connected:
            await connected.execute(Ledger.pay(paid[-1]), timeout=TIMEOUT)
            receipts, _ = await connected.query(Ledger.contents(), timeout=TIMEOUT)
        assert [each.payment for each in receipts] == paid

    async def restart(release: Path, *nodes: ClusterNode) -> None:
        await cluster.kill()
        await start((node, release) for node in nodes)
        await pay_and_audit()

    try:
        await restart(previous, *cluster)
        await restart(ROOT, *cluster)
        await until(lambda: all(record in log_of(node) for node in cluster), TIMEOUT)
        await restart(previous, *cluster)  # They replay the record.

        await restart(ROOT, first, second)
        async with operator_of(cluster) as operator:
            for node in first, second:
                await operator.snapshot(node.address)
        await restart(previous, *cluster)  # Two restore their snapshots, and send one to the third.
        await lead(cluster, third)
        await pay_and_audit()
        async with operator_of(cluster) as operator:
            assert (await operator.status(third.address)).activity.counters.snapshot_bytes_received
    finally:
        await cluster.kill()


def test_same_machine_has_the_same_declaration_under_both_releases(previous: Path) -> None:
    """Otherwise each member would take the other's code for another release of the application."""
    program = (
        "from mosaik.replica.apply.kind_choice import kind_of\n"
        f"from {Ledger.__module__} import SOURCE, Ledger\n"
        "print(SOURCE, kind_of(Ledger()).code.declaration, sep='\\n')"
    )
    old, new = (
        subprocess.check_output(
            [*wrapper_of(Path()), sys.executable, "-c", program], cwd=release, text=True
        ).splitlines()
        for release in (previous, ROOT)
    )
    assert [old[0], new[0]] == [str(previous), str(ROOT)]
    assert old[1] == new[1]
