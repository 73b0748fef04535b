"""Shows that a member really serves reads under a lease."""

from collections.abc import Callable
from typing import Any, Final
from unittest.mock import patch

from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.owner import Requests

ON_LEADER: Final = "leased reads, leader"
ON_FOLLOWER: Final = "leased reads, follower"


def report_leased_reads(report: Callable[[str], None]) -> None:
    """From now on, report each strong query that is answered within its call, and so without a message."""
    original = Requests.query

    def query(self: Requests, query: Any, *, is_strong: bool, **options: Any) -> Pending[Any]:
        pending = original(self, query, is_strong=is_strong, **options)
        view = self._port.view
        if is_strong and view and pending.done() and pending.exception() is None:
            report(ON_LEADER if view.is_leader else ON_FOLLOWER)
        return pending

    patch.object(Requests, "query", query).start()
