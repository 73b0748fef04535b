"""Select the slow tests that every change must pass before it lands.

Theory of operation
-------------------
All slow tests together take about an hour, and a few hundred of them take most of it. So `.ci/run` leaves out
the costly ones, and `make test-all` runs those before a release.

`costs.txt` records what each slow test cost in one run. `LIMITS` says what a test may cost, by how much it
protects. A test above its limit is marked ``release_only``. Both are files of the repository, so every run
selects the same tests on every computer. A test that is not recorded, such as a new one, is selected.

A cost is in seconds of one core. It is the CPU time of the test and of its child processes, or half of its
wall time if that is more: two workers share a core, and the work of a database server is not a child's.
``MOSAIK_RECORD_COSTS=1 make test-slow`` records the costs again.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from math import inf
from pathlib import Path
from typing import Final

COSTS: Final = Path(__file__).with_name("costs.txt")

#: The limit of each test whose id starts with this text. The longest match counts.
LIMITS: Final = {
    "tests/": 1.0,
    # The planted bugs of every rule of consensus.
    "tests/consensus/": inf,
    # The conformance kit and the kills, on every backend.
    "tests/replica/snapshots/test_kills.py": inf,
    "tests/campaigns/workloads/test_kills.py": inf,
    "tests/storage/adapter/test_adapter.py::test_documented_store_passes_rule": 4.0,
    "tests/storage/backends/rocksdb/test_wal_records.py::test_saved_copy_survives_a_kill": inf,
    "tests/storage/backends/sql/test_server_settings.py::test_killed_server": inf,
    "tests/storage/backends/sql/test_server.py": 4.0,
    "tests/storage/durability/test_crash.py": inf,
    "tests/testing/storage/test_conformance.py": 8.0,
    "tests/testing/storage/test_race.py": inf,
    # A purge that claims success.
    "tests/services/purge/test_erasure.py": 4.5,
    # Upgrades of mosaik, and a rolling upgrade of an application on real processes.
    "tests/golden/": 5.0,
    "tests/golden/previous_release/test_rolling_upgrade.py": inf,
    "tests/golden/previous_release/test_rolling_upgrade.py::test_encrypted_upgrade": 1.0,
    "tests/golden/previous_release/test_old_stores.py": 3.0,
    # The rolling upgrade goes both ways too. It does not begin with a group in memory.
    "tests/golden/previous_release/test_commit_hint.py": 1.0,
    "tests/golden/previous_release/test_mixed_group.py": 1.0,
    "tests/golden/previous_release/test_mixed_group.py::test_upgrade_in_turn": 13.0,
    "tests/golden/previous_release/test_path_indexes.py": 1.0,
    "tests/storage/test_golden.py": inf,
    "tests/testing/processes/test_versions.py": inf,
    # Any new import of Python's thread pool breaks this.
    "tests/blocking/test_hosts.py::test_nodes_and_clients_work_in_a_thread_that_outlives": inf,
    # The types of the documented `StateMachine`, which `make check` does not see.
    "tests/docs/test_types.py": 10.0,
    # The conventions of the source files, which any change can break.
    "tests/test_tidy.py": 10.0,
    # The number of calls that a write and a read take.
    "tests/cost/test_calls.py::test_calls_per_operation_stay_near_recorded_counts": inf,
    # Some seeds of each simulator.
    "tests/simulation/core/test_simulation.py::test_correct_core_passes_random_scenarios[0]": inf,
    "tests/simulation/selftest/test_coordination.py::test_correct_code_passes": inf,
    "tests/simulation/selftest/test_machine.py::test_correct_code_passes": inf,
    "tests/simulation/selftest/test_seeds.py::test_correct_code_passes_seeds_with_upgrades": inf,
    # Planted bugs. One in the simulator also runs the correct code through its faults.
    "tests/consensus/test_mutants.py": 2.0,
    "tests/simulation/selftest/test_bugs.py": 2.0,
    "tests/testing/storage/test_mutants.py": 2.0,
    "tests/testing/storage/test_planted.py": 2.0,
}


@cache
def recorded_costs() -> dict[str, float]:
    """Return the cost of each recorded test, by its id."""
    lines = (line.split(maxsplit=1) for line in COSTS.read_text(encoding="utf-8").splitlines())
    return {test: float(cost) for cost, test in lines}


def record_costs(costs: Mapping[str, float]) -> None:
    """Replace the recorded costs. Tests within the lowest limit need no line."""
    lowest = min(LIMITS.values())
    lines = (
        f"{cost:6.1f} {test}\n" for test, cost in sorted(costs.items()) if round(cost, 1) > lowest
    )
    COSTS.write_text("".join(lines), encoding="utf-8")


def is_release_only(test: str) -> bool:
    """Return True if the slow test with this id costs more than its limit."""
    prefix = max(filter(test.startswith, LIMITS), key=len, default=None)
    return recorded_costs().get(test, 0.0) > (inf if prefix is None else LIMITS[prefix])
