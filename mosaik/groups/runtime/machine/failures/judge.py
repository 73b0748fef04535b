"""The leader's side: it grants clearances, collects evidence and appends verdicts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from mosaik.consensus import Accepted, Submit, View
from mosaik.groups.bonds.bond import Bond
from mosaik.groups.bonds.wire import Clearance, ClearanceRequest
from mosaik.groups.runtime.machine.failures import rule
from mosaik.groups.runtime.machine.failures.lookahead import Void, void_codec
from mosaik.groups.runtime.machine.failures.rule import Evidence
from mosaik.groups.runtime.port import CorePort, Reply
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Member, Replica


class Judge:
    """The clearances of one term of this node as the leader. A bond of None stands for this node.

    ``blockers`` has the replicas that the last call of `decide` had to wait for.
    """

    def __init__(
        self, port: CorePort, term: int, term_start: int, on_own: Callable[[Clearance], None]
    ) -> None:
        self._port = port
        self.term: Final = term
        self._term_start = term_start
        self._on_own = on_own
        self._evidence: dict[Replica, Evidence] = {}
        self._cleared: dict[Replica, Bond | None] = {}
        self._requests: dict[bytes, tuple[Bond | None, ClearanceRequest]] = {}
        #: The index of the last command for which a verdict was proposed.
        self._voided = 0
        self._is_proposing = False
        self._retry_at = 0.0
        self.blockers: set[Replica] = set()

    def on_request(self, bond: Bond | None, request: ClearanceRequest) -> None:
        self._requests[request.replica.peer] = bond, request

    def on_raised(self, bond: Bond | None, replica: Replica, index: int) -> None:
        if replica in self._cleared and self._cleared[replica] is bond:
            self._evidence[replica] = Evidence(None, index)

    def on_released(self, bond: Bond | None, replica: Replica, ceiling: int) -> None:
        if replica in self._cleared and self._cleared[replica] is bond:
            del self._cleared[replica]
            self._evidence[replica] = self._evidence[replica]._replace(ceiling=ceiling)

    def end_broken(self, view: View, applied: int) -> None:
        """End the clearances whose bonds have ended. This node has applied the index ``applied``."""
        for replica, bond in list(self._cleared.items()):
            if bond is not None and bond.is_terminated:
                raised = self._evidence[replica].raised
                is_stopped = raised > max(self._voided, applied)
                self.on_released(bond, replica, raised - 1 if is_stopped else view.commit_index)

    def grant(self, view: View) -> None:
        """Answer the requests. A later leader must find each cleared member in a committed entry."""
        if self._is_proposing or not view.catch_up_index:
            return
        for peer, (bond, request) in list(self._requests.items()):
            member = view.configuration.find(request.replica)
            if member is None or member.joined > view.commit_index:
                continue
            del self._requests[peer]
            if bond is not None and bond.is_terminated:
                continue
            # Even a member that joined in this term may have been one before, and kept its log.
            ceiling = self._evidence.get(member.replica, Evidence(self._term_start - 1)).ceiling
            self._evidence[member.replica], self._cleared[member.replica] = Evidence(), bond
            ceiling = view.commit_index if ceiling is None else ceiling
            (bond.send if bond else self._on_own)(Clearance(request, view.last_index, ceiling))

    def decide(self, view: View, index: int, message: str, members: Iterable[Member]) -> None:
        """Propose to void the command at ``index``, at which this node has raised, if the rule allows."""
        now = asyncio.get_running_loop().time()
        if index <= self._voided or self._is_proposing or now < self._retry_at:
            return
        voters = view.configuration.voters
        self.blockers = rule.blockers(index, members, voters, self._evidence, self._term_start)
        if self.blockers:
            return

        def on_reply(reply: Reply) -> None:
            self._is_proposing = False
            if not isinstance(reply, Accepted):  # Such as during a leadership transfer.
                self._voided, self._retry_at = before, now + self._port.settings.heartbeat_interval

        before, self._voided, self._is_proposing = self._voided, index, True
        payload = void_codec.encode(Void(index, self.term, message))
        self._port.push(Submit(self._port.expect(on_reply), [payload], EntryKind.VOID))
