"""The parts of ``make bench`` on which the fairness of its comparison depends."""

import asyncio
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import cast
from unittest.mock import AsyncMock, Mock

import pytest

from bench import backup, snapshots, summary
from bench.alternation import alternate
from bench.applications import compare as applications
from bench.applications.bank import ACCOUNTS, OPENING_BALANCE, WORKLOADS, AuditFailed, Books, audit
from bench.applications.systems import SYSTEMS
from bench.applications.tables import tables as application_tables
from bench.core import compare as core
from bench.core import systems as core_systems
from bench.core import trio
from bench.features import compare as features
from bench.features.catalogue import POSTGRES_VARIABLE, SUITES
from bench.features.row import Row
from bench.features.tables import summary as feature_summary
from bench.features.tables import tables as feature_tables
from bench.groups.callers import callers
from bench.groups.compare import Measurement, compare
from bench.groups.grpc import GrpcConnection, encode_field
from bench.groups.on_etcd import Etcd, connect
from bench.groups.relay import direct_routes
from bench.groups.system import Workload
from bench.groups.tables import tables
from bench.load import ClosedLoop, Sample
from bench.overload import compare as overload
from bench.overload.producers import NUMBERS_PER_SOURCE
from bench.processes import ClientFailed, NotRun
from bench.report import ROOT, Report, read
from tests.platforms import needs_linux, needs_posix

SERVER = os.environ.get("MOSAIK_TEST_POSTGRES_URL", "")


async def test_alternate_reverses_every_other_round_and_keeps_results_with_their_side() -> None:
    take_turn = AsyncMock(side_effect=range(9))
    assert await alternate("abc", take_turn, 3) == [[0, 5, 6], [1, 4, 7], [2, 3, 8]]
    assert "".join(each.args[0] for each in take_turn.await_args_list) == "abccbaabc"


def test_report_of_tables_converts_numbers_and_keeps_text() -> None:
    text = "Title\n\n| store | puts/s |\n|---|--:|\n| lmdb | 1,200 |\n\nA sentence."
    assert Report.of_tables(text).data == [{"store": "lmdb", "puts/s": 1200.0}]


def test_report_of_tables_refuses_columns_with_the_same_title() -> None:
    with pytest.raises(ValueError, match="same title"):
        Report.of_tables("| ratio | ratio |\n|--:|--:|\n| 1 | 2 |")


async def test_backup_table_keeps_every_column_as_data(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup, "_compare", AsyncMock(return_value=([(2, 5)], [(6, 20)])))
    rows = cast(
        "list[dict[str, object]]",
        Report.of_tables(await backup.run("sqlite", runs=1, seconds=1)).data,
    )
    assert [*rows[0].values()] == ["default settings", 2, 6, 3, 5, 20, 4]


@needs_linux("/proc")
@pytest.mark.slow
@pytest.mark.real_time
async def test_snapshots_part_measures_disk_usage_before_the_first_periodic_sample() -> None:
    (checkpoint,) = (await snapshots.measure("sqlite", [10], snapshots=False)).checkpoints
    assert checkpoint.peak_disk == checkpoint.disk > 0


@pytest.mark.slow
@pytest.mark.real_time
async def test_grpc_client_writes_distinct_keys_and_reports_refused_call(tmp_path: Path) -> None:
    etcd, workload = Etcd(), Workload("put", 100, 4096)
    outcomes = asyncio.Queue[bool]()

    def done(_: float, succeeded: bool) -> None:
        outcomes.put_nowait(succeeded)

    try:
        await etcd.start(tmp_path, direct_routes())
        leader = etcd.addresses[await etcd.leader()]
        async with connect(etcd.target([leader]), workload, done) as send:
            for number in range(100):  # They exceed the initial flow-control window.
                send(number)
            assert [await outcomes.get() for _ in range(100)] == [True] * 100

        host, port = leader.split(":")
        loop = asyncio.get_running_loop()
        transport, connection = await loop.create_connection(GrpcConnection, host, int(port))
        value = encode_field(2, bytes(300_000))  # It exceeds a frame, and the window of a stream.
        assert await connection.call("/etcdserverpb.KV/Put", [encode_field(1, b"large") + value])
        assert not await connection.call("/etcdserverpb.KV/Put", [value]), "it has no key"
        transport.abort()

        command = ["etcdctl", "--endpoints", leader, "get", "--prefix", "key-", "-w", "json"]
        environ = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"]}
        output = await asyncio.to_thread(subprocess.check_output, command, env=environ)
        assert json.loads(output)["count"] == 100
    except NotRun as reason:
        pytest.skip(str(reason))
    finally:
        await etcd.stop()


@pytest.mark.real_time
async def test_callers_in_closed_loop_stay_on_their_connections() -> None:
    async def slowly(*_: object) -> bool:
        return await asyncio.sleep(0.05, result=False)

    async def quickly(*_: object) -> bool:
        return await asyncio.sleep(0, result=True)

    slow, fast = Mock(put=Mock(side_effect=slowly)), Mock(put=quickly)
    loop = ClosedLoop(0.02, 0)
    async with callers([slow, fast], Workload("put", 2, connections=2), loop.done) as send:
        sample = await loop.run(send, 2)
    assert slow.put.call_count == sample.failed == 1


@pytest.mark.parametrize("copies", [1, 2])
async def test_watch_operation_fails_if_events_are_repeated(copies: int) -> None:
    async def put(_: str, value: bytes) -> None:
        deliver = store.subscribe.call_args.args[1]
        deliver(value * copies)

    store, outcomes = AsyncMock(put=put), asyncio.Queue[bool]()
    async with callers(
        [store], Workload("watch", 1), lambda _, ok: outcomes.put_nowait(ok)
    ) as send:
        send(0)
        assert await outcomes.get() == (copies == 1)


async def test_compare_lists_failed_measurement_and_continues_on_new_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    system = Mock(start=AsyncMock(), stop=AsyncMock())
    system.name = "stalls"
    small, large, read = Workload("put", 1), Workload("put", 1, 4096), Workload("get", 1)

    async def measure(_: object, workload: Workload, seconds: float) -> Measurement:
        if workload == large:
            raise ClientFailed("Traceback\nTimeoutError: unanswered\n")
        return Measurement(Sample(10, 1, 2, 0, 10, 1), 1, 1)

    monkeypatch.setattr("bench.groups.compare.measure", measure)
    monkeypatch.setattr("bench.groups.compare._failover", AsyncMock(return_value=0.5))
    comparison = await compare([system], [small, large, read], runs=2, seconds=1)
    assert [each.workload for each in comparison.results] == [small]
    assert comparison.failovers == {"stalls": [0.5, 0.5]}
    assert [each.workload for each in comparison.failures] == [large, read] * 2
    assert system.start.await_count == system.stop.await_count == 4
    assert "4 KiB, one at a time: `TimeoutError: unanswered` in 2 of" in tables(comparison)


@pytest.mark.parametrize("times", [0, 2])
def test_audit_fails_if_one_process_sees_a_transfer_lost_or_repeated(times: int) -> None:
    transfer = [-1, 1] + [0] * (ACCOUNTS - 2)
    caller = Books([OPENING_BALANCE + each for each in transfer], transfer)
    other = Books([OPENING_BALANCE + times * each for each in transfer], [0] * ACCOUNTS)
    audit([caller])
    with pytest.raises(AuditFailed, match="account 0 should hold 999"):
        audit([caller, other])


async def test_applications_report_lost_row_failed_turn_and_missing_system(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slow, fast = (("", [applications.Figures(rate, 1, 1, 1, 1)]) for rate in (10, 20))
    missing = NotRun("install it")
    outcomes = [AuditFailed("wrong"), fast, missing, missing, fast, slow]
    monkeypatch.setattr(applications, "_take_turn", AsyncMock(side_effect=outcomes))
    names = ["mosaik", "postgres", "etcd"]
    text = application_tables(await applications.run(names, WORKLOADS[:1], turns=2, seconds=1))
    assert "mosaik loses 1 of 1 workloads to PostgreSQL." in text
    assert "A turn of mosaik failed and is left out: `wrong`" in text
    assert "etcd: not run: install it." in text


async def test_applications_leave_out_synchronous_rows_of_system_without_such_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slow, fast = (applications.Figures(rate, 1, 1, 1, 1) for rate in (10, 20))
    outcomes = [("", [slow]), ("", [slow, slow]), ("", [fast, fast])]
    monkeypatch.setattr(applications, "_take_turn", AsyncMock(side_effect=outcomes))
    names, workloads = ["mosaik", "mosaik-node", "postgres"], [WORKLOADS[0], WORKLOADS[-1]]
    text = application_tables(await applications.run(names, workloads, turns=1, seconds=1))
    row = next(line for line in text.splitlines() if "synchronous" in line)
    assert [cell.strip() for cell in row.split("|")[3:-1]] == ["", "10", "**20**"]
    assert "mosaik loses 1 of 1 workloads" in text
    assert "mosaik node loses 2 of 2 workloads" in text


@needs_linux("/proc")
@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("name", ["mosaik-node", "mosaik-leases", "postgres", "etcd"])
async def test_bank_passes_audit_after_conflicting_transfers_and_busy_reads(name: str) -> None:
    workloads = [WORKLOADS[0], WORKLOADS[11], WORKLOADS[15]]  # The last has synchronous transfers.
    results = await applications.run([name], workloads, turns=1, seconds=0.2)
    if results.not_run:
        pytest.skip(results.not_run[name])
    assert results.failures == {}
    assert len(results.rows) == 2 + SYSTEMS[name].has_synchronous_client


@pytest.mark.slow
def test_readme_shows_the_recorded_results(tmp_path: Path) -> None:
    """If this fails after ``make bench`` has updated its table, run ``python -m bench.summary``."""
    summary.draw(fresh := tmp_path / "summary.svg")
    label = re.compile(r">([^<]+)</text>")
    drawn, committed = (label.findall(it.read_text("utf-8")) for it in (fresh, summary.PICTURE))
    assert "PostgreSQL" in drawn
    assert drawn == committed
    assert read(ROOT / "README.md", "ratios") == summary.ratios()


def test_readme_ratios_divide_the_embedded_rate_by_each_peers(monkeypatch):
    rates = {"mosaik, embedded": 300, "mosaik, own process": 1, "PostgreSQL": 1200, "etcd": 200}
    rates["PySyncObj (no fsync)"] = 400
    monkeypatch.setattr(summary, "_rates", lambda: {1: rates, 2: rates | {"etcd": 301}})
    monkeypatch.setattr(summary, "_PANELS", {"a": 1})
    shown, lost = summary.ratios().replace(" ", "").splitlines()[2:]
    assert shown == "|a|0.25|**1.5**|0.75|"
    assert lost.endswith("ofall2|2|1|2|")


@pytest.mark.parametrize(
    "other",
    [[2, 201, 1], [4, 405, 7], [3, 302, 7], [3, 303, 8]],
    ids=["lost", "repeated", "cut", "reordered"],
)
def test_core_audit_fails_if_one_member_applied_other_commands(other: list[int]) -> None:
    correct = [3, 303, 7]
    trio.audit([correct, correct], count=3, size=300)
    with pytest.raises(trio.AuditFailed):
        trio.audit([correct, other], count=3, size=300)


async def test_core_part_counts_lost_rows_and_reports_failed_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own, rival = (
        {("a", "MiB/s"): it, ("a", "seconds"): it, ("b", "seconds"): it} for it in (20, 10)
    )
    outcomes = [trio.AuditFailed("wrong"), rival, rival, own]
    monkeypatch.setattr(core, "_take_turn", AsyncMock(side_effect=outcomes))
    monkeypatch.setattr(
        core, "build_hashicorp", Mock(return_value=core_systems.System("rival", ()))
    )
    report = await core.run("sqlite", commands=1, runs=2)
    assert re.search(r"MiB/s +\| +\*\*20\*\* \| +10 \|", report.text)
    assert "mosaik loses 2 of 3 rows." in report.text
    assert "sqlite failed and is left out: `wrong`" in report.text
    assert report.has_failed


async def test_core_part_measures_mosaik_alone_and_names_the_packages_without_go(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(core, "_take_turn", AsyncMock(return_value={("a", "seconds"): 1}))
    report = await core.run("sqlite", commands=1, runs=1)
    assert "hashicorp/raft: not run: install Debian's packages" in report.text
    assert "loses" not in report.text
    assert not report.has_failed


@needs_linux("/proc")
@pytest.mark.slow
def test_core_part_passes_its_audits_and_reports_hashicorp_or_its_absence() -> None:
    arguments = ["--only", "core", "--core-commands", "200", "--runs", "1", "--json"]
    command = [sys.executable, "-m", "bench", *arguments]
    done = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    report = json.loads(done.stdout)["core"]
    assert "failed" not in report["text"]
    columns = 3 if "hashicorp/raft: not run" in report["text"] else 4
    assert [len(row) for row in report["data"]] == [columns] * 18


@pytest.mark.slow
def test_storage_part_runs_without_the_modules_of_the_other_parts() -> None:
    arguments = ["--only", "storage", "--stores", "sqlite", "--seconds", "0.01"]
    command = [sys.executable, "-X", "importtime", "-m", "bench", *arguments]
    done = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    assert "bare file" in done.stdout
    imported = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    own = {name for name in imported if name.startswith("bench.")}
    assert own == {"bench.report", "bench.load", "bench.groups", "bench.groups.system"}


@pytest.mark.slow
def test_options_of_one_part_are_parsed_without_the_modules_of_other_parts() -> None:
    command = [sys.executable, "-X", "importtime", "-m", "bench", "--only", "backup", "--help"]
    done = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    assert "bench.report" in done.stderr
    assert "bench.applications" not in done.stderr
    assert "bench.groups.rows" not in done.stderr


@needs_linux("/proc")
@pytest.mark.slow
def test_recovery_part_measures_every_step_and_reports_etcd_or_its_absence() -> None:
    arguments = ["--only", "recovery", "--recovery-keys", "250", "--runs", "1", "--json"]
    command = [sys.executable, "-X", "importtime", "-m", "bench", *arguments]
    done = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    report = json.loads(done.stdout)["recovery"]
    systems = [row["system"].split()[0] for row in report["data"]]
    assert systems.count("mosaik") == 4
    assert systems.count("etcd") == (0 if "etcd: not run" in report["text"] else 4)
    assert "bench.applications" not in done.stderr


@pytest.mark.parametrize("journal", [[1], [1, 2, 2], [2, 1]], ids=["lost", "repeated", "reordered"])
def test_overload_audit_fails_unless_each_source_is_applied_once_and_in_order(
    journal: list[int],
) -> None:
    overload.audit([1, 2], [1, NUMBERS_PER_SOURCE, 2, 3])
    with pytest.raises(overload.AuditFailed):
        overload.audit([1, 2], journal)


async def test_overload_part_reports_failed_row_and_measures_the_next(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    result = overload._Result(1000, [500], None, {"client": [(0.1, True), (5.0, False)]})
    measure = AsyncMock(side_effect=[overload.AuditFailed("1 is lost"), result])
    monkeypatch.setattr(overload, "_measure", measure)
    report = await overload.run("sqlite", ["first", "second"], seconds=1, commit=None)
    flood, bystanders = cast("list[dict[str, object]]", report.data)
    assert [*flood.values()] == ["second", "now", 1000, "50%", "1 of 2", "over 5"]
    assert bystanders["client"] == "2,550 / 5,000, **1 failed**"
    assert report.has_failed
    assert "`first`, now: AuditFailed: 1 is lost" in report.text


@needs_posix("env")
@pytest.mark.slow
@pytest.mark.real_time
async def test_overload_part_passes_its_audit_after_a_short_flood() -> None:
    report = await overload.run("sqlite", ["paced-feed/follower/slow"], seconds=3, commit=None)
    assert not report.has_failed, report.text


@needs_linux("/proc")
@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("kind", ["dataclass", "pydantic"])
async def test_rows_of_jobs_agree_with_their_baselines(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from bench.features.worker import Worker  # Windows cannot import it.

    monkeypatch.setenv(POSTGRES_VARIABLE, SERVER)
    monkeypatch.setitem(SUITES, "jobs", ("jobs:rows", kind, 1000))
    measured = features.measure("jobs", [Worker("jobs", ["*"]).answer], runs=1, profile=False)
    *plain, postgres = [it async for it in measured]
    assert [(it.problem, bool(it.ratio)) for it in plain] == [("", True)] * 4
    if postgres.problem.startswith("not run"):
        pytest.skip(postgres.problem)
    assert (postgres.problem, postgres.baseline) == ("", "PostgreSQL")


@pytest.mark.slow
@needs_posix("resource")
@pytest.mark.real_time
async def test_features_part_times_a_row_and_reports_those_that_it_cannot_time() -> None:
    from bench.features.worker import Worker  # Windows cannot import it.

    async def rows(is_earlier):
        async for row in Worker("streams", ["1-record"]).rows:
            yield row
            yield row._replace(name="wrong", work=list)
            yield row._replace(
                name="new", work=Mock(side_effect=TypeError) if is_earlier else row.work
            )
        yield Row("peer", list, Mock(side_effect=NotRun("no etcd")), "etcd")

    workers = [Worker("streams", []), Worker("streams", [])]
    workers[0].rows, workers[1].rows = rows(False), rows(True)
    measured = features.measure("s", [it.answer for it in workers], runs=1, profile=False)
    timed, wrong, new, peer = results = [it async for it in measured]
    assert timed.ratio == timed.seconds / timed.baseline_seconds
    assert timed.gain == timed.commit_seconds / timed.seconds
    assert (wrong.seconds, new.gain, peer.problem) == (None, None, "not run: no etcd")
    text = feature_tables(results, "abc")
    assert "| cannot run |" in " ".join(text.split())
    assert "`s/wrong`: failed: WrongResult" in text
    summary = Report.of_tables(feature_summary(results))
    [suite] = summary.data
    assert (suite["rows"], suite["its ratio"]) == (2, round(max(timed.ratio, new.ratio), 1))
    assert summary.text.endswith("as the details explain: 2.")
