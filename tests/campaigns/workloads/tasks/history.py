"""What the callers, the receiver and the group have seen, and the checks of it."""

from collections import defaultdict
from dataclasses import dataclass, field
from itertools import pairwise

from tests.campaigns.workloads.tasks.receiver import Call


@dataclass
class History:
    """The tasks of a run, by id. Check it when none is pending and no more can be enqueued.

    Attributes:
        acknowledged: Those that a command has returned to its caller.
        calls: The receiver's record.
        enqueued: From `Outbox`. Unlike the callers, it knows what became of an unknown outcome.
        confirmed: From `Outbox`.
        minutes: From `Outbox`: the instants for which its cron task has run.
        set_aside: Those that lost so many runs that they left their queues, and an operator retried them.
    """

    acknowledged: list[str] = field(default_factory=list[str])
    calls: list[Call] = field(default_factory=list[Call])
    enqueued: list[tuple[str, str | None]] = field(default_factory=list[tuple[str, str | None]])
    confirmed: list[tuple[str, int]] = field(default_factory=list[tuple[str, int]])
    set_aside: set[str] = field(default_factory=set[str])
    minutes: list[float] = field(default_factory=list[float])

    def violations(self) -> dict[str, list[str]]:
        """Return the first tasks that fail each check."""
        committed = {id for id, _ in self.enqueued}
        accepted = {call.id for call in self.calls if call.is_accepted}
        found = {
            "never arrived": committed.union(self.acknowledged) - accepted,
            "arrived without a commit": {call.id for call in self.calls} - committed,
            "not confirmed exactly once": self._wrongly_confirmed(),
            "overtook its queue": self._overtakers(),
            "ran off its schedule": self._wrong_minutes(),
        }
        return {check: sorted(ids)[:5] for check, ids in found.items() if ids}

    def _wrong_minutes(self) -> set[str]:
        pairs = pairwise([0.0, *self.minutes])
        return {str(later) for earlier, later in pairs if later <= earlier or later % 60}

    def _wrongly_confirmed(self) -> set[str]:
        calls: dict[str, list[Call]] = {id: [] for id, _ in self.enqueued}
        for id, receipt in self.confirmed:
            calls.setdefault(id, []).append(self.calls[receipt])
        return {id for id, each in calls.items() if each != [Call(id, is_accepted=True)]}

    def _overtakers(self) -> set[str]:
        """Return the tasks that first arrived before the call that finished their predecessor.

        That implies the order of first arrivals, and also that a retry blocks its queue. The call of a
        replaced run may arrive at any later time.
        """
        first: dict[str, int] = {}
        for position, call in enumerate(self.calls):
            first.setdefault(call.id, position)
        finished = first | dict(self.confirmed)
        queues = defaultdict[str, list[str]](list)
        for id, queue in self.enqueued:
            if queue is not None and id in first and id not in self.set_aside:
                queues[queue].append(id)
        pairs = (pair for ids in queues.values() for pair in pairwise(ids))
        return {later for earlier, later in pairs if first[later] < finished[earlier]}
