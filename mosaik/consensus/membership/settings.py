"""Changes of the group's settings, and the timeouts that are in force.

Theory of operation
-------------------
The settings are part of the configuration. Like the members, they take effect when their entry is appended,
return to the previous values if it is truncated, and are kept by snapshots. No safety property depends on a
timeout, so members may disagree about them for a while.

A change is a compare-and-swap. It names the configuration that it was validated against, and the leader
ignores it unless that is still the newest one. Concurrent changes therefore cannot combine into invalid
settings, and a delayed request does nothing. There is no reply: the caller watches the log and tries again.

A member that lacks the newest configuration may expect heartbeats more often than the leader now sends them.
So the leader repeats the timeouts in every AppendEntries to such a member, and those take precedence over the
member's log.
"""

from __future__ import annotations

from mosaik.consensus.inputs import ChangeSettings
from mosaik.consensus.membership import reconfigure
from mosaik.consensus.messages import SettingsRequest
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica


def on_change(core: Core, change: ChangeSettings) -> None:
    """Pass a local caller's change to the leader, which may be this replica."""
    request = SettingsRequest(change.config_index, change.settings)
    if core.is_leader:
        on_settings_request(core, core.me, request)
    elif core.leader_id is not None:
        core.send(core.leader_id, request)


def on_settings_request(core: Core, sender: Replica, request: SettingsRequest) -> None:
    """Append the settings, if a change is allowed and the request is based on the newest configuration."""
    del sender
    if reconfigure.can_change(core) and _is_current(core, request):
        reconfigure.propose(core, core.configuration, request.settings)


def _is_current(core: Core, request: SettingsRequest) -> bool:
    return request.config_index == core.config_index


def update_timeouts(core: Core) -> None:
    """Put changed timeouts into force, and adjust the running timers to them."""
    timeouts = core.follower.leader_timeouts or core.recorded_timeouts
    if timeouts == core.timeouts:
        return
    previous = core.parameters
    core.set_timeouts(timeouts)
    if core.is_leader:
        leader.on_timeouts_changed(core, previous.election_timeout)
    elif core.election_deadline > core.now:
        core.reset_election_timer()
