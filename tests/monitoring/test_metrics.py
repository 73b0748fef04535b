"""The Prometheus metrics, and the reference, rules and dashboard that name them."""

import asyncio
import json
import re
import shutil
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from prometheus_client import CollectorRegistry, generate_latest

from mosaik import GroupKey, Machine, Rejected, command
from mosaik.config import BackupSection, Config
from mosaik.coordination import KV
from mosaik.groups import ResourceReport
from mosaik.machines import Counter
from mosaik.machines.key_value import KeyValue
from mosaik.primitives.entry import HEADER_SIZE
from mosaik.protocol.reports.activity import CommandCounts
from mosaik.protocol.reports.background import BACKGROUND_PROBLEMS
from mosaik.services.status.problems.catalog import CATALOG
from mosaik.services.status.problems.resources import SHORTAGES
from mosaik.state_machine.protocol.events import EventRequest
from tests.docs.pages import DOCS
from tests.monitoring.endpoint import MONITORED
from tests.monitoring.metrics import RULES, dashboard_queries, registry_of
from tests.services.operations.post_office import Office
from tests.support.members import Members
from tests.support.probes import port_of, replica_of
from tests.waiting import until

REFERENCE = (DOCS / "reference" / "metrics.md").read_text()

needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")


async def until_log_is_measured(registry: CollectorRegistry) -> None:
    await until(lambda: b"\nmosaik_group_log_bytes{" in generate_latest(registry))


def promtool(*arguments: str | Path, text: str = "") -> None:
    command = ["promtool", *map(str, arguments)]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest_asyncio.fixture
async def registry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: Members
) -> AsyncIterator[CollectorRegistry]:
    """The registry of a node that has a sample of every metric."""
    config = Config(backup=BackupSection(url=tmp_path.as_uri()))
    members.defaults.update(MONITORED)
    member = await members.start(network={"config": config}, machine=KeyValue)
    network, group = member.network, member.group
    # Not every system tells its memory and its inodes.
    found = [ResourceReport(kind=each, name="a", size=2, available=1) for each in SHORTAGES]
    monkeypatch.setattr(network.monitor()._roster.resources, "reports", lambda: tuple(found))
    group.bonds().refused["INVALID_PROOF"] += 1
    await KV(group).put("key", b"")
    for _ in range(3):
        port_of(group).call_health.on_use("query", "total", "time", 0.7)
        port_of(group).call_health.on_failure("query", "total", KeyError())
    async with network.streams().produce(int, name="numbers", public=True):
        await members.start(host=network, key=GroupKey.generate(), machine=Office)
        yield registry_of(network)


async def test_metrics_follow_the_group(members: Members) -> None:
    member = await members.start(MONITORED)
    group = member.group
    registry, labels = registry_of(member.network), {"group": group.id.short}
    last = (await group.execute_many([Counter.Increment(1)] * 5)).end
    value = registry.get_sample_value
    assert (value("mosaik_group_log_since_snapshot_bytes", labels) or 0) > 5 * HEADER_SIZE
    snapshot = await group.snapshot()
    assert value("mosaik_group_log_since_snapshot_bytes", labels) == 0
    assert value("mosaik_proposals_total", {"outcome": "applied"}) == 5
    assert value("mosaik_group_applied_index", labels) == last
    assert value("mosaik_group_role", {**labels, "role": "leader"}) == 1
    assert value("mosaik_group_snapshot_size_bytes", labels) == snapshot.size
    assert value("mosaik_snapshots_taken_total") == 1
    assert value("mosaik_member_lag_entries", {**labels, "member": member.peer.short}) == 0
    assert value("mosaik_sync_duration_seconds_bucket", {"le": "+Inf"})


class Shares(Machine, name="shares"):
    @command
    def divide(self, among: int) -> int:
        if among < 0:
            raise Rejected("negative")
        return 12 // among


async def test_each_command_counts_once_despite_retries_and_the_replay_after_a_failure(
    members: Members,
) -> None:
    member = await members.start(MONITORED, machine=Shares)
    for _ in range(2):
        await member.group.execute(Shares.divide(1), idempotency_key="once")
    calls = [member.group.execute(Shares.divide(each)) for each in (1, -1, 2, 0, 3, -1, 0, 4, -1)]
    await asyncio.gather(*calls, return_exceptions=True)
    assert {
        (each.labels["command"], each.labels["outcome"]): each.value
        for family in registry_of(member.network).collect()
        for each in family.samples
        if each.name == "mosaik_group_commands_total"
    } == {("divide", "succeeded"): 5, ("divide", "rejected"): 3, ("divide", "failed"): 2}


def test_command_names_beyond_the_limit_share_one_label() -> None:
    counts, commands = CommandCounts(), [type(f"C{each}", (), {})() for each in range(70)]
    counts.record(1, [0] * 70, commands, [None] * 70)
    assert (len(counts.by_name), counts.by_name["@other"]["succeeded"]) == (65, 6)


async def test_watchers_and_leases_are_counted_while_they_exist(members: Members) -> None:
    member = await members.start(MONITORED, machine=KeyValue)
    group = member.group
    value, labels = registry_of(member.network).get_sample_value, {"group": group.id.short}
    watch = asyncio.ensure_future(group.read_events(EventRequest("key", since=0, wait=20)))
    async with await KV(group).lease(ttl=30):
        assert value("mosaik_group_leases", labels) == 1
    await until(lambda: value("mosaik_group_watchers", labels) == 1)
    await KV(group).put("key", b"value")
    await watch
    assert (value("mosaik_group_watchers", labels), value("mosaik_group_leases", labels)) == (
        0,
        0,
    )


async def test_clients_are_counted_while_they_are_connected(members: Members) -> None:
    member = await members.start(MONITORED)
    value, labels = registry_of(member.network).get_sample_value, {"group": member.group.id.short}
    async with member.client(Counter()):
        assert value("mosaik_group_clients", labels) == 1
    await until(lambda: value("mosaik_group_clients", labels) == 0)


@pytest.mark.slow
async def test_groups_beyond_the_limit_add_no_series_but_count_in_totals_and_problems(
    members: Members,
) -> None:
    member = await members.start(MONITORED)
    registry = registry_of(member.network, max_groups=1)
    await until_log_is_measured(registry)
    series = len(generate_latest(registry).splitlines())
    omitted = await members.start(MONITORED, host=member.host, key=GroupKey.generate())
    await omitted.group.execute(Counter.Increment(1))
    replica_of(omitted.group).state.write_blocker = "disk_full"
    value = registry.get_sample_value
    assert len(generate_latest(registry).splitlines()) == series
    assert value("mosaik_groups_omitted") == 1
    assert value("mosaik_proposals_total", {"outcome": "applied"}) == 1
    assert value("mosaik_problems", {"code": "disk_full", "severity": "critical"}) == 1


def test_reference_lists_every_problem_and_alert() -> None:
    rows = re.findall(r"^\| `(\w+)` \| (critical|warning) \|", REFERENCE, re.MULTILINE)
    rules = (RULES / "alerts.yml").read_text()
    alerts = re.findall(r"alert: (\w+).*?severity: (\w+)", rules, re.DOTALL)
    assert rows == [*((code, each[0]) for code, each in CATALOG.items()), *alerts]
    assert re.findall(r"alertname: (\w+)", (RULES / "alerts.test.yml").read_text()) == [
        name for name, _ in alerts
    ]


def test_every_problem_that_holds_up_a_release_has_an_alert() -> None:
    selectors = re.findall(r'code=~?"(.+?)"', (RULES / "alerts.yml").read_text())
    assert CATALOG.keys() - BACKGROUND_PROBLEMS - {*"|".join(selectors).split("|")} == set()


async def test_rules_and_dashboard_use_only_metrics_and_problems_that_exist(
    registry: CollectorRegistry,
) -> None:
    text = "\n".join([(RULES / "alerts.yml").read_text(), *dashboard_queries()])
    exported = {sample.name for family in registry.collect() for sample in family.samples}
    assert set(re.findall(r"mosaik_\w+", text)) - exported == set()
    assert set("|".join(re.findall(r'code=~?"(.+?)"', text)).split("|")) <= set(CATALOG)


@pytest.mark.slow
@needs_promtool
async def test_promtool_accepts_the_metrics(registry: CollectorRegistry) -> None:
    text = await asyncio.to_thread(generate_latest, registry)
    assert b"mosaik_group_term" in text
    await asyncio.to_thread(promtool, "check", "metrics", text=text.decode())


@needs_promtool
@pytest.mark.campaign
def test_promtool_accepts_the_configuration_and_passes_the_rule_tests() -> None:
    promtool("check", "config", RULES / "prometheus.yml")
    promtool("test", "rules", RULES / "alerts.test.yml")


@needs_promtool
def test_promtool_parses_every_dashboard_query(tmp_path: Path) -> None:
    rules = [{"record": f"query{n}", "expr": query} for n, query in enumerate(dashboard_queries())]
    file = tmp_path / "queries.yml"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", file)
