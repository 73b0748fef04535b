"""The campaign of long queries passes, and notices a query that reads an earlier state."""

import pytest

from mosaik.machines.machine.evaluation.queries import _ForkedRows
from tests.campaigns.runner import run
from tests.campaigns.workloads.long_queries import LongQueries
from tests.platforms import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("loopback addresses")]


def repeat_first_answer():
    answer, first = _ForkedRows.answer, {}
    _ForkedRows.answer = lambda fork, query, is_remote, *rest: first.setdefault(
        is_remote, answer(fork, query, is_remote, *rest)
    )


class Stale(LongQueries):
    """Planted bug: a member answers every long query as it has answered the first."""

    setup = "tests.campaigns.workloads.test_long_queries:repeat_first_answer"


@pytest.mark.campaign
async def test_long_queries_read_one_recent_state_under_faults(tmp_path):
    counts = await run(tmp_path, LongQueries(), faults=3)
    assert counts["faults"] == 3
    assert counts["scans that a write overtook"] > 0


@pytest.mark.campaign
async def test_long_queries_fails_its_check_if_a_query_reads_an_earlier_state(tmp_path):
    with pytest.raises((AssertionError, ExceptionGroup)) as caught:
        await run(tmp_path, Stale(), faults=3)
    # A short run may end before any caller has scanned twice. The final check then finds the old answer.
    assert "were acknowledged" in repr(caught.value) or "moves made" in repr(caught.value)
