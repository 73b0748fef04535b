"""Posts tasks to the post office, and reads what the status says about them."""

from mosaik.groups import TaskCounts
from tests.services.operations.post_office import Office
from tests.support.members import AnyGroup
from tests.support.probes import report_of


async def post(group: AnyGroup, text: str, queue: str | None = None, after: float = 0.0) -> str:
    return str((await group.execute(Office.post(text, queue, after))).result)


def counts(group: AnyGroup) -> TaskCounts:
    found = report_of(group).tasks
    assert found is not None
    return found


def messages(group: AnyGroup) -> dict[str, str]:
    return {each.code: each.message for each in report_of(group).problems}
