"""Rates how well this node's release of the application suits the group's schema and stored data.

The rating, a `Fit`, helps to choose a suitable leader during a rolling upgrade.

Theory of operation
-------------------
Only the leader runs a `Machine`'s commands, so its code decides which of them work. Each member
judges its own code, and announces the `Fit` to its peers whenever that changes.
`mosaik.services.leadership` moves the leadership to a voter with a better `Fit` if the leader
cannot read the data, or if a call needs the other voter's code. The message with the `Fit` also
says whether the member's state is behind its log; see `mosaik.replica.apply.lag`.

Code that differs from the schema in force may be unable to read some rows, and another leader may
store such a row at any time. So a member with such code keeps searching its rows, in short time
slices. It reads all rows once, and then the rows that have changed. Until the first search has
ended, the member announces the worst `Fit` to its peers, but itself assumes that it can read every
row. The member then neither receives the leadership nor gives it away on a guess, which it might
have to take back.
"""

import asyncio
import time
from collections.abc import Iterator
from math import inf
from typing import Final

from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.page_file import UnreadablePage
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.lag import ApplyLag
from mosaik.replica.apply.versions.code import RowSearch
from mosaik.replica.bonds.bond import Bond
from mosaik.replica.bonds.wire import CodeFit, Fit
from mosaik.replica.port import CorePort
from mosaik.state_machine.protocol.schema_change import Verdict

#: Seconds of one slice of a search, of the pause after it, and between two searches.
_SLICE: Final = 0.005
_SLICE_PAUSE: Final = 0.01
_SEARCH_PAUSE: Final = 1.0


class Fitness:
    """Tracks how well this node's code suits the schema and the data (its `Fit`), and tells the peers.

    Attributes:
        misfit: What the code cannot read, such as "Shop.orders holds Status.REFUNDED", or "".
    """

    def __init__(self, port: CorePort, applier: Applier, lag: ApplyLag) -> None:
        self._port = port
        self._applier = applier
        self._lag = lag
        self._loop = asyncio.get_running_loop()
        #: The spec under which the code was judged, and the result without regard to the rows.
        self._spec: MachineSpec | None = None
        self._by_schema = Fit.EXACT
        self._search: RowSearch | None = None
        #: The applied index at the start of the last search that has ended.
        self._searched: int | None = None
        self._next_search = -inf
        self._timer: asyncio.TimerHandle | None = None
        self.misfit = ""

    @property
    def own(self) -> Fit:
        """How well this node's code suits the active schema and the stored rows.

        Rows that have not been checked yet count as readable.
        """
        return Fit.UNREADABLE if self.misfit else self._by_schema

    def better_voters(self) -> list[bytes]:
        """Return the peer ids of the connected voters whose code suits the schema better than this node's."""
        if (own := self.own) is Fit.EXACT:
            return []
        return [bond.remote for bond in self._voters() if bond.peer_fit < own]

    def is_replaceable(self) -> bool:
        """Return True if some connected voter runs code that could replace this node's as the leader.

        A voter with less suitable code would only transfer the leadership back.
        """
        return bool(self.replacements())

    def replacements(self) -> list[Bond]:
        """Return the connections to voters whose code suits the schema well enough to replace this leader.

        A pinned leader, to which the leadership was moved on purpose, may have been chosen because a call
        needs its code. So a replacement for it must have at least as good a `Fit`.
        """
        is_pinned = self._port.core is not None and self._port.core.is_pinned
        worst = self.own if is_pinned else max(self.own, Fit.NEEDS_ADDITION)
        return [bond for bond in self._voters() if bond.peer_fit <= worst]

    def is_mixed(self) -> bool:
        """Return True if some connected peer's code suits the schema better or worse than this node's."""
        own = self.own
        return any(bond.peer_fit is not own for bond in self._port.bonds)

    def _voters(self) -> list[Bond]:
        view = self._port.view
        voters = () if view is None else view.configuration.voters
        return [bond for voter in voters if (bond := self._port.bonds.get(voter.peer)) is not None]

    def poll(self) -> None:
        """Tell the peers how well this node's code suits the schema, and consider giving up leadership.

        The leader considers a transfer if a voter has more suitable code, or if its own state lags behind its
        log.
        """
        self.announce()
        view = self._port.view
        if (
            view is not None
            and view.is_leader
            and (self.better_voters() or self._lag.should_hand_over())
        ):
            self._port.on_outranked()

    def announce(self) -> None:
        """Tell the peers, if it has changed, how well this node's code suits the schema and the data.

        The same message says whether this node's state lags behind its log.
        """
        self._follow_state()
        is_unchecked = self._search is not None and self._searched is None
        announced = Fit.UNREADABLE if is_unchecked else self.own
        is_behind = self._lag.is_behind()
        for bond in self._port.bonds:
            if bond.announced_fit is not announced or bond.announced_behind is not is_behind:
                bond.announced_fit, bond.announced_behind = announced, is_behind
                bond.send(CodeFit(announced, is_behind))

    def on_read_failed(self, misfit: str) -> None:
        """Note that a command met a stored value that this node's code cannot read.

        ``misfit`` describes the value. The background search for such values may not have found it yet.
        """
        self._follow_state()
        self.misfit = self.misfit or misfit
        self._port.wake()

    def _follow_state(self) -> None:
        applier = self._applier
        if applier.is_suspended or applier.is_stopped:
            self.stop()
            return
        if applier.machine_spec is not self._spec:
            self._judge(applier.machine_spec)
        is_due = self._search is not None and self._searched != applier.applied
        if is_due and self._timer is None and applier.is_readable:
            self._timer = self._loop.call_at(
                max(self._next_search, self._loop.time()), self._port.guarded, self._start_search
            )

    def _judge(self, spec: MachineSpec) -> None:
        self.stop()
        code = self._applier.code
        self._spec, self._by_schema, self.misfit = spec, Fit.EXACT, ""
        if self._applier.mismatch is not None:
            self._by_schema = Fit.UNREADABLE
            return
        # Every member runs the commands of a plain `StateMachine`, so it does not matter who leads.
        if not spec.is_of_machine or (spec.version == code.version and not code.has_changes(spec)):
            return
        verdicts = {each.verdict for each in code.compare(spec)}
        if Verdict.ADDITION in verdicts:
            self._by_schema = Fit.NEEDS_ADDITION
        elif Verdict.NARROWING in verdicts:
            self._by_schema = Fit.NARROWER
        if Verdict.NARROWING in verdicts:
            self._search = code.search_rows(spec, None)

    def _start_search(self) -> None:
        assert self._search is not None
        self._timer = None
        if self._applier.is_readable:
            self._run_slice(self._search.steps(), self._applier.applied)

    def _run_slice(self, steps: Iterator[None], index: int) -> None:
        assert self._search is not None
        try:
            has_ended = self._applier.isolation.run(run_slice, steps)
        except UnreadablePage:  # The node rebuilds its rows, and then searches again.
            self.stop()
            return
        if not has_ended:
            self._timer = self._loop.call_later(
                _SLICE_PAUSE, self._port.guarded, lambda: self._run_slice(steps, index)
            )
            return
        found = self._search.found
        self.misfit = found.without_key if found else ""
        self._timer, self._searched = None, index
        self._next_search = self._loop.time() + _SEARCH_PAUSE
        self.poll()

    def stop(self) -> None:
        """Stop the background search for rows that this node's code cannot read, and free its memory.

        The next `poll` rates the code again.
        """
        if self._timer is not None:
            self._timer.cancel()
        self._spec = self._search = self._searched = self._timer = None
        self._next_search = -inf


def run_slice(steps: Iterator[None]) -> bool:
    """Advance a search of the rows for one time slice of `_SLICE` seconds. Return True if it has ended."""
    deadline = time.perf_counter() + _SLICE
    return not any(time.perf_counter() > deadline for _ in steps)
