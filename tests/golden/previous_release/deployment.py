"""Three members and two clients, each a process of a chosen release, and the steps of an upgrade."""

import asyncio
import json
import re
import subprocess
import sys
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, chdir, suppress
from itertools import cycle, product
from pathlib import Path
from typing import Any

from bench.commits import wrapper_of
from mosaik import Consistency, GroupKey, Operator
from mosaik.errors import GroupError
from mosaik.services.status.problems import resources
from mosaik.testing import Cluster, ClusterNode
from mosaik.testing.processes.process import Process
from tests.golden.previous_release import client
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.machines import Ledger
from tests.golden.previous_release.releases import Release
from tests.waiting import until

READ_LEASE = 0.2
_WRAPPER = wrapper_of(Path())
#: The problems that are true while a member restarts, or is turned away for its release.
_DURING_A_RESTART = {
    "member_unreachable",
    "quorum_at_risk",
    "catching_up",
    "store_unavailable",
    "no_leader",
    "no_quorum",
    "incompatible_release",
}
#: The problems that are true on a busy computer, and of stores in a temporary directory.
_OF_THE_COMPUTER = {
    "member_lagging",
    "state_behind",
    "member_state_behind",
    "loop_delayed",
    "threads_delayed",
    "store_slow",
    "lease_withheld",
    "ephemeral_store",
    *resources.TEXTS,
}


class Deployment:
    """The members take the URLs of `stores` in turn. With `backup`, they ship a continuous backup."""

    def __init__(self, directory: Path, stores: Sequence[str], *, backup: bool = False) -> None:
        self.cluster = Cluster(
            directory,
            machine=f"{Ledger.__module__}:traced_ledger",
            consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
            snapshots={"keep": 1},  # Each snapshot prunes the whole log.
            wrapper=_WRAPPER,
        )
        store_key = GroupKey.generate()
        store_key.write_file(directory / "store.key")
        self._backup = (directory / "backup").as_uri() if backup else None
        (directory / "backup").mkdir()
        for node, store in zip(self.cluster, cycle(stores)):
            node.settings["storage"] = {"url": store.replace("{node}", node.name)}
            if self._backup:
                node.settings["backup"] = {"url": self._backup}
            node.settings["groups.store"] = {"key_file": "store.key"}
            node.settings["logging"] = {"level": "debug"}  # for the comparisons of digests
            node.settings["network"] = {**node.settings["network"], "zone": node.name}
        for node in self.cluster.nodes[:-1]:
            storage_settings = node.settings["storage"]
            node.settings["storage"] = {**storage_settings, "rows": "file", "row_memory": 65536}
        self.operators = [
            Operator(
                self.cluster.network, bootstrap=self.cluster.addresses, key=key, timeout=TIMEOUT
            )
            for key in (self.cluster.key, store_key)
        ]
        self._members: dict[ClusterNode, Release] = {}
        self._clients: dict[Process, Release] = {}
        #: The highest protocol version that all members have spoken at one time.
        self._reached = 0
        #: The sources of the releases that have led. Each has left a timer with that key.
        self._leaders: set[str] = set()

    @asynccontextmanager
    async def running(self, members: Release, clients: dict[str, Release]) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self.cluster.kill)
            for operator in self.operators:
                stack.push_async_callback(operator.close)
            with chdir(members.source):
                await self.cluster.start(timeout=TIMEOUT)
            self._members = dict.fromkeys(self.cluster, members)
            for name, release in clients.items():
                config = self.cluster.directory / "node-1.toml"
                command = [*_WRAPPER, sys.executable, "-m", client.__name__, name, str(config)]
                process = Process(command, log=config.with_name(f"{name}.log"))
                stack.push_async_callback(process.kill)
                with chdir(release.source):
                    await process.start()
                self._clients[process] = release
            await asyncio.gather(*map(_wait_online, self.cluster))
            for operator in self.operators:
                await operator.reconfigure(read_lease=READ_LEASE)
            yield
            for seen in await self._ask_clients("problems"):
                assert len(seen) == 2, f"a client has the status of only {[*seen]}"

    async def replace(
        self, node: ClusterNode, release: Release, *, by_snapshot: bool = False
    ) -> None:
        """Restart a member with a release, under load. It catches up from the log, or by a snapshot."""
        others = [each for each in self.cluster if each is not node]
        await self._work([node])
        await node.stop(timeout=TIMEOUT)
        await self._work(others)
        if by_snapshot:
            for operator in self.operators:
                if self._backup:  # The leader prunes only what it has shipped.
                    await _wait_until_shipped(operator, others)
                await asyncio.gather(*(operator.snapshot(each.address) for each in others))
                if self._backup:
                    # A member that leads from a snapshot beyond the backup's end ships a new base. The
                    # others fill the gap before that base only at a later listing of the backup.
                    await _wait_until_shipped(operator, others)
        await self._resume(node, release, by_snapshot=by_snapshot)

    async def fail_to_replace(self, node: ClusterNode, release: Release) -> None:
        """Start a release that the others must turn away. The member then goes on without a repair."""
        current = self._members[node]
        others = [each for each in self.cluster if each is not node]
        await node.stop(timeout=TIMEOUT)
        await self._start(node, release)
        claims = [
            f"{node.peer.short} speaks {release.protocols}",
            f"upgrade mosaik on {node.peer.short}",
        ]
        for other in others:
            ranges = [*claims, f"{other.peer.short} speaks {self._members[other].protocols}"]
            await _wait_for_line(other, *ranges)
        await _wait_for_line(node, *claims)
        await self._work(others)
        assert not node.is_online
        await node.stop(timeout=TIMEOUT)
        await self._resume(node, current, by_snapshot=False)

    async def wait_for_protocol(self, version: int) -> None:
        """Wait until every member has applied, in both groups, the record that all speak a version."""
        for machine, node in product(("Ledger", "KeyValue"), self.cluster):
            await _wait_for_line(
                node, f"{machine}: every member speaks protocol version {version} "
            )

    def _assert_no_protocol_is_recorded_early(self) -> None:
        for node in self.cluster:
            recorded = re.findall(r"every member speaks protocol version (\d+)", log_of(node))
            assert all(int(each) <= self._reached for each in recorded), (
                f"{node.name} has {recorded}"
            )

    async def _start(self, node: ClusterNode, release: Release) -> None:
        with chdir(release.source):
            await node.start(timeout=TIMEOUT)
        self._members[node] = release
        common = min(each.protocols.highest for each in self._members.values())
        self._reached = max(self._reached, common)

    async def _resume(self, node: ClusterNode, release: Release, *, by_snapshot: bool) -> None:
        await self._start(node, release)
        await _wait_online(node)
        await self._work([node])
        for operator in self.operators:
            received = (
                await operator.status(node.address)
            ).activity.counters.snapshot_bytes_received
            assert bool(received) == by_snapshot, (
                f"{node.name} received {received} bytes of snapshots"
            )

    async def serve(self, *, leader: ClusterNode) -> None:
        """Have every client work through every member while this one leads, and then check everything."""
        await self.lead(leader)
        self._assert_no_protocol_is_recorded_early()
        await self._assert_status_is_true()
        await self._ask_clients("pause")
        await self._ask_clients("listen", senders=len(self._clients))
        self._leaders.add(str(self._members[leader].source))
        timers = {each.key for each in await self.operators[0].timers.list(limit=1000)}
        assert timers >= self._leaders, f"the leader lacks the timer {self._leaders - timers}"
        await self._assert_states_agree()
        if self._backup:
            await self._assert_backup_restores(self._backup)
        await self._assert_digests_agree()
        for node, release in self._members.items():
            # `ClusterNode.query` speaks only to a node of this release.
            config = self.cluster.directory / "node-1.toml"
            async with client.connect(config, "group", node.address) as asking:
                release.assert_runs_in(await asking.query(Ledger.process(), Consistency.WEAK))
        for process, release in self._clients.items():
            release.assert_runs_in(await process.request("process", timeout=TIMEOUT))

    async def lead(self, leader: ClusterNode) -> None:
        """Make a member the leader of both groups."""
        async with asyncio.timeout(2 * TIMEOUT):
            # On a busy machine, a transfer can fail and a leader can lose its office.
            while not await self._work_under(leader):
                pass

    async def _work_under(self, leader: ClusterNode) -> bool:
        """Return True if the member has led both groups from before the work until after it."""

        async def terms() -> list[int | None]:
            reports = [await each.status(leader.address) for each in self.operators]
            return [each.term if each.role == "leader" else None for each in reports]

        await self._ask_clients("work", addresses=[])
        for operator in self.operators:
            with suppress(GroupError):
                await operator.transfer_leadership(leader.peer)
        before = await terms()
        await self._work(self.cluster)
        return all(before) and await terms() == before

    async def _assert_status_is_true(self) -> None:
        """Each release calls the loaded group healthy now, and has seen no false problem so far."""
        for release in self._clients.values():
            await self._run_command(release, "status", "--group", "default", "--wait", str(TIMEOUT))
        # The clients keep calling a command that fails.
        expected = {*_DURING_A_RESTART, *_OF_THE_COMPUTER, "call_failing"}
        for release, seen in zip(
            self._clients.values(), await self._ask_clients("problems"), strict=True
        ):
            for version, problems in seen.items():
                false = {code: problems[code] for code in problems.keys() - expected}
                assert not false, f"{version} has told the operator of {release.source}: {false}"

    async def _assert_states_agree(self) -> None:
        """Each client finds on each member what was acknowledged, and all find the same."""
        states: set[str] = set()
        for node in self.cluster:
            states.update(await self._ask_clients("audit", address=node.address))
        assert len(states) == 1, "the members or the clients see different states"

    async def _assert_backup_restores(self, url: str) -> None:
        """The release of each client restores both groups, and finds the members' receipts."""
        shipped = [await _wait_until_shipped(each, self.cluster) for each in self.operators]
        show = "state", "show", "receipts", "--group", "default"
        receipts = await self._run_command(self._members[self.cluster.nodes[0]], *show)
        assert receipts
        for release in self._clients.values():
            restored = json.loads(await self._run_command(release, "drill"))["groups"]
            for group, index in zip(restored, shipped, strict=True):
                assert group["index"] >= index, f"{release.source} has restored only {group}"
            assert await self._run_command(release, *show, "--from", url) == receipts

    async def _run_command(self, release: Release, *arguments: str) -> bytes:
        config = str(self.cluster.directory / "node-1.toml")
        program = *wrapper_of(release.source), sys.executable, "-m", "mosaik"
        command = [*program, *arguments, "--json", "--config", config]
        return await asyncio.to_thread(lambda: subprocess.check_output(command))

    async def _assert_digests_agree(self) -> None:
        """Have the members compare what no query shows, such as the timers."""
        for operator in self.operators:
            indices: set[int] = set()
            while len(indices) != 1:
                snapshots = (operator.snapshot(node.address) for node in self.cluster)
                indices = {each.index for each in await asyncio.gather(*snapshots)}
            for node in self.cluster:
                await self._wait_for_comparisons(operator, node, *indices)
                report = await operator.status(node.address)
                assert report.settings["read_lease"] == READ_LEASE
                assert "diverged" not in [each.code for each in report.problems], report.problems
                # Nor was there a difference earlier, or any other error.
                errors = re.findall(r".* (?:ERROR|CRITICAL) mosaik.*", log_of(node))
                intended = r"\(fail\) failed with LookupError|query receipt failed with KeyError"
                unexpected = [each for each in errors if not re.search(intended, each)]
                assert not unexpected, unexpected[0]

    async def _wait_for_comparisons(
        self, operator: Operator, node: ClusterNode, index: int
    ) -> None:
        report = await operator.status(node.address)
        versions = {each.peer: each.version for each in report.members}
        own = versions.pop(report.peer)
        # Members whose versions of mosaik differ do not compare their digests.
        expected = sum(each in (own, None) for each in versions.values())
        verdict = (
            rf"group {report.group[:10]}(?: \(\w+\))?: the state.* at index {index}\b(?: equals|\.)"
        )
        await until(lambda: len(re.findall(verdict, log_of(node))) >= expected, TIMEOUT)

    async def _work(self, nodes: Iterable[ClusterNode]) -> None:
        await self._ask_clients("work", addresses=[node.address for node in nodes])

    async def _ask_clients(self, op: str, **fields: Any) -> list[Any]:
        requests = (each.request(op, timeout=2 * TIMEOUT, **fields) for each in self._clients)
        return await asyncio.gather(*requests)


async def _wait_online(node: ClusterNode) -> None:
    async def wait_for(group: str) -> None:
        online = {"event": "online", "group": group}
        await node.wait_for_event(lambda it: it.items() >= online.items(), timeout=TIMEOUT)

    await wait_for("default")
    await wait_for("store")


async def _wait_until_shipped(operator: Operator, nodes: Iterable[ClusterNode]) -> int:
    """Wait until the backup has all that these members have applied, and return that index."""
    applied = max([(await operator.status(node.address)).applied for node in nodes])
    async with asyncio.timeout(TIMEOUT):
        while True:
            for node in nodes:
                report = await operator.status(node.address)
                assert report.backup is not None
                if report.role == "leader" and (report.backup.recovery_index or 0) >= applied:
                    assert len(report.backup.ranges) == 1, f"a gap in {report.backup.ranges}"
                    return applied
            await asyncio.sleep(0.2)


async def _wait_for_line(node: ClusterNode, *parts: str) -> None:
    def is_logged() -> bool:
        return any(all(part in line for part in parts) for line in log_of(node).splitlines())

    await until(is_logged, TIMEOUT)


def log_of(node: ClusterNode) -> str:
    return node.data_dir.with_suffix(".log").read_text()
