"""When a member's state counts as *loaded*, so that weak queries may see it.

Theory of operation
-------------------
A machine starts empty, and Raft learns what is committed only from a leader. An answer from that machine, or
from one that is halfway through the replay, would be false and not merely stale. So queries wait until the
state has reached the first of these indices that becomes known:

* the *commit hint*: the commit index that the member remembered before its restart;
* the index that makes the member caught up with a leader (`View.catch_up_index`).

Code that cannot read the state, for example because it has renamed an attribute, would answer falsely too. A
member with such code stops when it catches up. At the hint it only keeps waiting, because later entries may
make the state fit.

A sole voter is its own quorum, and soon knows more than a hint after a crash. It uses the hint only if its
disk is full, because it then cannot commit the entry with which it would catch up.

The remembered state is withheld while the member knows that the group runs as another cluster
(`mosaik.consensus.membership.stranded`). The hint is kept, because that cluster may be the mistaken one. A
member that has caught up since its start goes on answering, because weak queries may be the only way to save
a state that is in memory.

The hint is kept in the store's watermark, and is written whenever that is. Only a loaded member sets it.
Otherwise a new member that restarts while it catches up would answer from the start of the log. A release
that does not know the hint erases it with its first write, so no old hint outlasts a rollback of mosaik.

`mosaik.replica.log.open.usable_hint` has the conditions for using a hint. It then feeds only the applier. The
core never takes it for its commit index, so it decides no vote, and makes no member online or a leader. The
core is told only that the entry counts as applied, and stops the member if a leader would replace that entry
(`mosaik.consensus.faults.applied`).
"""

import asyncio
from contextlib import suppress
from math import inf
from typing import Final

from mosaik.consensus import View
from mosaik.errors import GroupMismatch
from mosaik.primitives.hard_state import CommitHint
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.port import CorePort
from mosaik.replica.requests.owner import Requests
from mosaik.storage.framework.state import log_id_of
from mosaik.storage.writer import IDLE_DELAY

#: Seconds from a commit until the hint is set. The flush that follows the entry's write then includes it.
_DELAY: Final = IDLE_DELAY / 2


class Loading:
    """Decides from which applied index on queries may run, and keeps the commit hint up to date.

    Attributes:
        hinted_index: The index up to which the hint lets the log be applied. It is 0 once that is done.
        timer: Set while the hint is about to be updated.
    """

    def __init__(self, port: CorePort, host: MachineHost, requests: Requests) -> None:
        self._port: Final = port
        self._host: Final = host
        self._applier: Final = host.applier
        self._activation: Final = host.activation
        self._requests: Final = requests
        self._loop: Final = asyncio.get_running_loop()
        self._opened: OpenedLog | None = None
        self._loaded_from = inf
        self._has_caught_up = False
        #: The index of the last hint that was read or set.
        self._remembered = 0
        #: The index of a sole voter's hint, until it is needed.
        self._reserved_index = 0
        #: The id of the cluster because of which the remembered state is withheld, or empty.
        self._replaced_by = b""
        self.hinted_index = 0
        self.timer: asyncio.TimerHandle | None = None

    def attach(self, opened: OpenedLog) -> None:
        self._opened = None if opened.volatile else opened
        self._remembered = opened.hint.index
        configurations = opened.recovered.configurations
        voters = configurations[-1][1].voters if configurations else ()
        if [each.peer for each in voters] == [opened.recovered.peer]:
            self._reserved_index = opened.hint.index
        else:
            self._use_hint(opened.hint.index)

    def on_disk_full(self) -> None:
        if self._reserved_index and self._applier.applied < self._loaded_from:
            self._use_hint(self._reserved_index)

    def _use_hint(self, index: int) -> None:
        self.hinted_index, self._reserved_index = index, 0
        self._port.publisher.on_committed(index)

    def replay(self, limit: int) -> None:
        """Apply the log up to ``limit``, and let queries run if that has reached the hint."""
        applier, index = self._applier, self.hinted_index
        if applier.applied < index:
            # A long replay goes on by itself, and nothing else would call this method when it ends.
            self._host.awaited_index = index
            applier.advance(limit)
        if applier.applied >= index and not applier.is_suspended:
            self.hinted_index = 0
            with suppress(GroupMismatch):
                if applier.mismatch is None:  # Otherwise no query runs in any case.
                    applier.code.require_state(applier.machine_spec)
                self._load_until(min(self._loaded_from, index))

    def detach(self) -> None:
        """Update the hint a last time. Call this while the port still has the core."""
        self._remember()
        self._opened, self.hinted_index, self._reserved_index = None, 0, 0

    def follow(self, view: View) -> None:
        """React to a step of the core that was not routine."""
        if view.catch_up_index and not self._has_caught_up:
            self._has_caught_up = True
            # The applier checks the code when it passes that index, but the hint may have taken it there.
            self._activation.require_compatible(view)
            self._load_until(min(self._loaded_from, view.catch_up_index))
        elif view.quarantined and not self._has_caught_up:
            self.forget()  # The hint was rolled back with the store.
        if self._replaced_by or not self._has_caught_up:
            self._follow_other_cluster()
        # The entry may be applied already, as after a reopen.
        if view.applicable_index > self._remembered:
            self.on_commit()

    def _follow_other_cluster(self) -> None:
        core, other = self._port.core, self._replaced_by
        if core is None or self._has_caught_up:
            other = b""
        elif other not in core.foreign_members().values():
            # Only then, because an election in the other cluster must not bring the old state back.
            other = core.stranded_by()
        if other != self._replaced_by:
            self._replaced_by = other
            self._publish()

    def forget(self) -> None:
        """Make queries wait as on a new member, because what it knew to be committed no longer counts."""
        self._has_caught_up = False
        self.hinted_index = self._reserved_index = self._remembered = 0
        self._load_until(inf)

    def _load_until(self, index: float) -> None:
        if index != self._loaded_from:
            self._loaded_from = index
            self._publish()

    def _publish(self) -> None:
        is_stranded = bool(self._replaced_by)
        index = inf if is_stranded else self._loaded_from
        self._port.publisher.load_until(index, is_stranded=is_stranded)
        self._requests.load_until(index, is_stranded=is_stranded)

    def on_commit(self) -> None:
        """Update the hint soon. A timer does it, so that not every command pays for it."""
        if self.timer is None and self._opened is not None:
            self.timer = self._loop.call_later(_DELAY, self._port.guarded, self._remember)

    def _remember(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        core, view, opened = self._port.core, self._port.view, self._opened
        if core is None or view is None or opened is None:
            return
        # The applier may lag, but its position is at hand if the entry has left the core's memory.
        index, last = view.applicable_index, self._applier.last_id
        if index > last.index and (entries := core.entries(index, index)):
            last = log_id_of(entries[0])
        if self._remembered < last.index <= index and last.index >= self._loaded_from:
            self._remembered = last.index
            opened.remember(CommitHint(view.cluster_id, last))
