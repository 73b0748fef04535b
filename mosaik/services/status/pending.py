"""The changes of this node's code that are not in force, and what they wait for."""

from typing import Final

from mosaik.consensus import View
from mosaik.replica.lifecycle import RunningGroup

#: In a public report, takes the place of a text that may quote the key of a row.
WITHHELD: Final = "`mosaik status` says why"
_MAX_CHANGES: Final = 100
_MAX_TEXT: Final = 300


def describe_pending(
    running: RunningGroup, view: View, *, is_public: bool
) -> tuple[tuple[str, ...], str]:
    """Return the `pending_changes` and the `pending_reason` of a `GroupReport`; see `build_report`."""
    if not view.bootstrapped or not running.host.applier.is_readable:
        return (), ""
    activation = running.host.activation
    changes = tuple(f"{it!s:.{_MAX_TEXT}}" for it in activation.pending_changes()[:_MAX_CHANGES])
    rollout = activation.rollout(view)
    if not changes and not rollout.has_changes:
        return (), ""
    members = activation.members(view)
    reasons = [f"{peer.short} is not connected" for peer, info in members.items() if info is None]
    if obstacles := rollout.describe_obstacles():
        reasons.append(obstacles)
    if not reasons and (failure := activation.describe_failure(view)):
        reasons.append(f"the upgrade has failed: {WITHHELD}" if is_public else failure)
    if not reasons and (obstacle := activation.obstacle) is not None:
        is_withheld = is_public and obstacle.needs_operator
        reasons.append(
            f"work on the rows is stopped: {WITHHELD}" if is_withheld else obstacle.reason
        )
    if not reasons and activation.pending_seconds(view):
        reasons.append("the leader is putting them in force")
    if not reasons and not all(info and info.auto_upgrade for info in members.values()):
        reasons.append("auto_upgrade is off, or a member is in safe mode; run `mosaik upgrade`")
    return changes, "; ".join(reasons)
