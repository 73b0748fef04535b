"""Posts tasks to the post office, and reads what the status says about them."""

from mosaik.groups import TaskCounts
from mosaik.services.status import build_report
from tests.groups.upgrades.support import AnyGroup
from tests.services.operations.post_office import Office


async def post(group: AnyGroup, text: str, queue: str | None = None, after: float = 0.0) -> str:
    return str((await group.execute(Office.post(text, queue, after))).result)


def counts(group: AnyGroup) -> TaskCounts:
    found = build_report(group._running).tasks
    assert found is not None
    return found


def messages(group: AnyGroup) -> dict[str, str]:
    return {each.code: each.message for each in build_report(group._running).problems}
