"""A short run of tasks under faults passes, and each of its checks can fail."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.campaigns.runner import run
from tests.campaigns.workloads.tasks.bugs import BUGS
from tests.campaigns.workloads.tasks.history import History
from tests.campaigns.workloads.tasks.receiver import Call
from tests.campaigns.workloads.tasks.workload import Tasks


@pytest.mark.campaign
async def test_tasks_pass_all_checks_after_pause_partition_and_kill(tmp_path: Path) -> None:
    print(await run(tmp_path, Tasks(), faults=3, seed=1))


def history(calls: str, *confirmed: tuple[str, int]) -> History:
    """Return a history of "a" and "b" in one queue. A capital letter is a call that has failed."""
    received = [Call(letter.lower(), letter.islower()) for letter in calls]
    return History(["a"], received, [("a", "queue"), ("b", "queue")], [*confirmed])


def test_history_accepts_retry_unknown_outcome_and_late_call_of_replaced_run() -> None:
    assert history("Aaba", ("a", 1), ("b", 2)).violations() == {}


def test_history_lets_queue_overtake_task_that_was_set_aside() -> None:
    assert replace(history("ba", ("b", 0), ("a", 1)), set_aside={"a"}).violations() == {}


WRONG = {
    "acknowledged command was lost": (History(["a"]), "never arrived"),
    "task was lost": (history("a", ("a", 0)), "never arrived"),
    "failed call was not retried": (history("aB", ("a", 0)), "never arrived"),
    "uncommitted task ran": (history("abC", ("a", 0), ("b", 1)), "arrived without a commit"),
    "outcome was lost": (history("ab", ("a", 0)), "not confirmed exactly once"),
    "replaced run counted": (
        history("aab", ("a", 0), ("a", 1), ("b", 2)),
        "not confirmed exactly once",
    ),
    "outcome of another task": (history("ab", ("a", 0), ("b", 0)), "not confirmed exactly once"),
    "minute ran twice": (History(minutes=[60, 60]), "ran off its schedule"),
    "queue was reordered": (history("ba", ("b", 0), ("a", 1)), "overtook its queue"),
    "retry released its queue": (history("Aba", ("b", 1), ("a", 2)), "overtook its queue"),
}


@pytest.mark.parametrize("fault", WRONG)
def test_history_names_the_violated_check(fault: str) -> None:
    wrong, check = WRONG[fault]
    assert check in wrong.violations()


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_still_fits_the_code(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    BUGS[name].plant(monkeypatch)
