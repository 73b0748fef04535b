"""The list of the problems that fail nothing, which is kept apart from their texts."""

from mosaik.protocol.reports.background import BACKGROUND_PROBLEMS
from mosaik.services.backup.problems import BACKUP_PROBLEMS
from mosaik.services.status.problems import (
    access,
    calls,
    idempotency,
    limits,
    log_time,
    resources,
    tasks,
)
from mosaik.services.status.problems.catalog import CATALOG


def test_background_problems_are_all_in_the_catalog() -> None:
    assert BACKGROUND_PROBLEMS - CATALOG.keys() == set()


def test_background_problems_include_every_problem_of_a_background_feature() -> None:
    features = (calls, idempotency, limits, log_time, resources, tasks)
    codes = {
        *BACKUP_PROBLEMS,
        *access.RENEWALS,
        *(code for each in features for code in each.TEXTS),
    }
    assert codes - BACKGROUND_PROBLEMS == set()
