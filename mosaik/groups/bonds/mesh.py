"""The full mesh: every member bonds with every other one that it hears of.

Theory of operation
-------------------
Discovery says who lists the group in its entry, which anybody can do. *Known* is who was a member without
doubt: the log names him, he had a bond with us, or somebody says so who has one. Every known peer that lists
the group and has no bond is *pursued*: dialled, again after a growing pause, until there is a bond or the
peer lists the group no more. The others are strangers, and are dialled a few at a time (see `search`); so
their number does not keep members apart.

A bond that ends is followed by such a pause, too, which goes on growing until some bond has lasted; else two
peers that cannot bear each other would do nothing but shake hands. The peer pursues us at the same time, and
one link of the two must stay:

* While we shake hands on a link that we dialled, the peer's own is refused if our id is the lower one;
  if our id is the higher one, it is accepted and our attempt gives way. So the lower id's link stays.
  As long as our dial is not answered there is no such link, and there may never be: the peer's is
  accepted, and ours, should it come up after all, is closed before a word is said.
* A link from a peer that we think we are bonded with means that the peer has lost its end. The new link
  takes the place of a bond that is older than a handshake may take; before that it may be our own
  attempt crossing the peer's, and is refused.

Pursuing goes on whatever happens, so a refused link costs a pause and nothing else.

Where the group asks for tickets, both ends judge each other's newest entry (see `admission`), whichever way
it came: when they bond, with every change of it, and when a judgement ends. A bond whose peer may not bond
any more ends. Members are judged one in a turn of the loop; strangers when the search has come to them.

A peer that lists another group of this group's family has its turns in the search, too. It is dialled for a
comparison instead of a bond (see `comparison`).
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from mosaik._util.logging import RateLimitedLog
from mosaik.errors import CodecError, GroupTerminated, LinkClosed, NetworkError
from mosaik.groups._host import HostNode
from mosaik.groups.bonds.admission import NO_TICKET, Admission
from mosaik.groups.bonds.bond import Bond, BondEvent, BondTable, BondTermination
from mosaik.groups.bonds.comparison import Comparisons
from mosaik.groups.bonds.dialer import IDLE_FACTOR, DialLimit, DialLimits, PeerSearch
from mosaik.groups.bonds.handshake import Handshake, HandshakeFailed
from mosaik.groups.bonds.wire import BondFormed, EntryUpdate, HandshakeStart
from mosaik.groups.config import GroupConfig
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerVersion, SignedPeerEntry
from mosaik.transport.contract import CloseReason, Link

__all__ = ["HANDSHAKE_TIMEOUT", "BondListener", "Mesh"]

log = logging.getLogger("mosaik.groups")
_limited_log: Final = RateLimitedLog(log)

#: Seconds that either side waits for the other's part of a handshake.
HANDSHAKE_TIMEOUT: Final = 2.0
_DIAL_TIMEOUT: Final = 5.0
#: The pause after a failed attempt doubles from the first to the last of these, in seconds.
_MIN_BACKOFF: Final = 0.05
_MAX_BACKOFF: Final = 2.0
#: Seconds after which a bond has proven that bonding with its peer is worthwhile.
_STABLE_AGE: Final = 10.0
#: A calendar may be set meanwhile, so nobody waits longer than so many seconds for a ticket to expire.
_MAX_RECHECK_INTERVAL: Final = 30.0
#: A peer that closes a link with one of these does not run the group that it lists.
_NOT_A_MEMBER: Final = (
    CloseReason.INVALID_PROOF,
    CloseReason.GROUP_NOT_FOUND,
    CloseReason.INVALID_PROTOCOL,
)


class BondListener(Protocol):
    """Whoever the bonds are for."""

    def member_peers(self) -> Iterable[PeerId]:
        """The peers that the log names as members."""
        ...

    def on_bonded(self, bond: Bond) -> None: ...

    def on_unbonded(self, bond: Bond, termination: BondTermination) -> None: ...

    def on_message(self, bond: Bond, message: BondEvent) -> None: ...


class Mesh:
    """Keeps the bonds of one group."""

    def __init__(
        self,
        node: HostNode,
        config: GroupConfig,
        bonds: BondTable,
        listener: BondListener,
        dial_limits: DialLimits,
    ) -> None:
        self._node = node
        self._dial_limits = dial_limits
        self._config = config
        self._listener = listener
        self._handshake = Handshake(config, node.peer, node.network_id)
        self.comparisons: Final = Comparisons(node, config, HANDSHAKE_TIMEOUT)
        #: The entries whose peers answered and did not prove the key.
        self._disproved: dict[PeerId, SignedPeerEntry | None] = {}
        self._redials: dict[PeerId, asyncio.Task[None]] = {}
        #: In the order in which they became known.
        self._known: dict[PeerId, None] = {}
        self._search = PeerSearch(
            self._search_candidates, node.neighbours, self._admit_candidate, self._attempt
        )
        self._searching: asyncio.Task[None] | None = None
        #: Who dials us is judged by one at a time, and not before this time of the loop.
        self._admission_lock = asyncio.Lock()
        self._next_admission_at = 0.0
        #: Peers that we dial or shake hands with at this moment.
        self._dialled: set[PeerId] = set()
        #: Those of them that answered our dial.
        self._handshaking: set[PeerId] = set()
        #: What to wait after the next end of a bond with a peer whose last one did not last.
        self._backoffs: dict[PeerId, float] = {}
        self._announced_version: PeerVersion | None = None
        self._admission = Admission(config, self._reconcile)
        self._timer: asyncio.TimerHandle | None = None
        self._has_unchecked = False
        """Some members wait to be judged."""
        self._stopped = False
        self._unwatch: Callable[[], None] | None = None
        self.bonds = bonds

    def start(self) -> None:
        """Begins to pursue members and to accept links."""
        self._unwatch = self._node.watch(self._on_entries_changed)
        name = f"mosaik search {self._config.group_id.short}"
        self._searching = asyncio.get_running_loop().create_task(self._search.run(), name=name)
        self._on_entries_changed()

    # -- who is to be bonded ------------------------------------------------------------------------

    def _on_entries_changed(self) -> None:
        if self._stopped:
            return
        self._reconcile()
        own = self._node.entry()
        if self._announced_version != own.entry.version:
            self._announced_version = own.entry.version
            for bond in self.bonds:
                bond.send(EntryUpdate(own.raw))

    def _reconcile(self) -> None:
        """Bonds whose peer may not bond any more end, and known peers without a bond are pursued.

        In each turn of the loop one of them is judged, if there are any to judge: after an exchange of keys
        that is everybody.
        """
        if self._stopped or self._unwatch is None:
            return
        self._admission.drop_expired()
        for bond in self.bonds:
            # Also of one that does not say any more that it is in the group.
            newest = self._node.entry_of(bond.remote)
            if newest is not None:
                bond.update(newest)
        for peer in [*self._listener.member_peers(), *self._known]:
            self._known[peer] = None
            if self._node.entry_of(peer) is None:
                del self._known[peer]
        missing = [entry for peer in self._known if (entry := self._missing(peer)) is not None]
        shown = [*(bond.peer() for bond in self.bonds), *missing]
        waiting = [entry for entry in shown if self._admission.cached_verdict(entry) is None]
        if waiting:
            self._admission.allows(waiting[0])
        self._has_unchecked = len(waiting) > 1
        for bond in self.bonds:
            if self._admission.cached_verdict(bond.peer()) is False:
                self._refuse(bond)
        for entry in missing:
            if self._admission.cached_verdict(entry):
                self._start_redial(entry.entry.peer, 0.0, _MIN_BACKOFF)
        self._search.wake()
        self._schedule_reconcile()

    def _schedule_reconcile(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        if self._config.auth and not self._stopped:
            # A little late: the clock of the loop and the calendar do not tick together.
            wait = min(self._admission.next_expiry, _MAX_RECHECK_INTERVAL) + 0.01
            wait = 0.0 if self._has_unchecked else wait
            self._timer = asyncio.get_running_loop().call_later(wait, self._reconcile)

    def _refuse(self, bond: Bond) -> None:
        if bond.is_terminated:
            return  # its end is on its way
        self.bonds.refused[CloseReason.NOT_ALLOWED.name] += 1
        bond.end(CloseReason.NOT_ALLOWED, NO_TICKET)

    def _newest(self, shown: SignedPeerEntry) -> SignedPeerEntry:
        """What a peer shows may be older than what is known of it, and hold what it has given up."""
        known = self._node.entry_of(shown.entry.peer)
        newer = known is not None and known.entry.is_newer_than(shown.entry)
        return known if known is not None and newer else shown

    def _listed(self, peer: PeerId) -> SignedPeerEntry | None:
        entry = self._node.entry_of(peer)
        listed = entry is not None and self._config.group_id in entry.entry.groups
        return entry if listed else None

    def _missing(self, peer: PeerId) -> SignedPeerEntry | None:
        """The entry of a peer that says that it is in the group, and has no bond."""
        return None if self.bonds.contains_peer(peer) else self._listed(peer)

    def _search_candidates(self) -> list[SignedPeerEntry]:
        """Who may have a turn of the search: nobody who was refused, as long as that holds."""
        members = list(self._node.members(self._config.group_id))
        others = self.comparisons.pending()
        listed = {each.entry.peer for each in (*members, *others)}
        self._admission.retain([*listed, *(bond.remote for bond in self.bonds)])
        self._disproved = {peer: was for peer, was in self._disproved.items() if peer in listed}
        unknown = [entry for entry in members if entry.entry.peer not in self._known]
        return self._unverified([*unknown, *others])

    def _unverified(self, entries: Iterable[SignedPeerEntry]) -> list[SignedPeerEntry]:
        """The entries whose peers have no bond and were not refused for their tickets."""
        return [
            entry
            for entry in entries
            if not self.bonds.contains_peer(entry.entry.peer)
            and self._admission.cached_verdict(entry) is not False
        ]

    def claimants(self) -> list[PeerId]:
        """The peers that list this group or another of its family, with the claim still unchecked."""
        listed = [*self._node.members(self._config.group_id), *self.comparisons.pending()]
        return [
            entry.entry.peer
            for entry in self._unverified(listed)
            if self._disproved.get(entry.entry.peer) != entry
        ]

    def _admit_candidate(self, entry: SignedPeerEntry) -> bool:
        allowed = self._admission.allows(entry)
        self._schedule_reconcile()
        return allowed

    def _start_redial(self, peer: PeerId, wait: float, pause: float) -> None:
        running = self._redials.get(peer)
        # One that has ended is forgotten in the loop's next turn, and a bond may have been lost in this one.
        is_running = running is not None and not running.done()
        if self._stopped or peer == self._node.peer or is_running:
            return
        name = f"mosaik bond {self._config.group_id.short} {peer.short}"
        task = asyncio.get_running_loop().create_task(self._redial(peer, wait, pause), name=name)
        self._redials[peer] = task
        task.add_done_callback(lambda done: self._on_redial_done(peer, done))

    def _on_redial_done(self, peer: PeerId, task: asyncio.Task[None]) -> None:
        if self._redials.get(peer) is task:
            del self._redials[peer]
        if not task.cancelled() and (error := task.exception()) is not None:
            context = {"message": f"bonding with {peer.short} failed", "exception": error}
            asyncio.get_running_loop().call_exception_handler(context)

    async def _redial(self, peer: PeerId, wait: float, pause: float) -> None:
        if wait and self._listed(peer) is not None:
            await asyncio.sleep(wait * random.uniform(0.5, 1.5))  # noqa: S311  # no secret; two that lost each other do not dial in step
        while not self.bonds.contains_peer(peer):
            entry = self._listed(peer)
            if entry is None or not self._admission.allows(entry):
                self._backoffs.pop(peer, None)
                return  # the next change of its entry begins anew
            for address in entry.entry.addresses:
                if await self._attempt(peer, address):
                    return
            # Chance keeps two peers that refuse each other's links from doing so for ever.
            await asyncio.sleep(pause * random.uniform(0.5, 1.5))  # noqa: S311
            pause = min(2 * pause, _MAX_BACKOFF)

    async def _attempt(self, peer: PeerId, address: str) -> bool:
        """One dial and handshake; True when there is a bond afterwards, whoever made it."""
        if peer in self._dialled:
            return False  # a stranger had his turn when he became known
        self._dialled.add(peer)
        limit, queued_at = (
            self._dial_limits.for_address(peer, address),
            asyncio.get_running_loop().time(),
        )
        try:
            async with limit.slots:
                if limit.failed_at > queued_at:
                    # Another group has just tried this address, and heard nothing.
                    return self.bonds.contains_peer(peer)
                return self.bonds.contains_peer(peer) or await self._dial_and_handshake(
                    peer, address, limit
                )
        finally:
            self._dialled.discard(peer)

    async def _dial_and_handshake(self, peer: PeerId, address: str, limit: DialLimit) -> bool:
        link: Link | None = None
        listed = self._node.entry_of(peer)
        other = self.comparisons.other_group(listed) if listed is not None else None
        try:
            link = await self._node.dial(address, peer, _DIAL_TIMEOUT)
            if listed is not None and other is not None:
                await self._compare(link, listed, other)
                return False
            if self.bonds.contains_peer(peer):
                link.close(CloseReason.ALREADY_BONDED, "the other link stays")
                return True
            self._handshaking.add(peer)
            entry, others = await self._handshake.initiate(
                link, self._node.entry(), HANDSHAKE_TIMEOUT
            )
        except HandshakeFailed as error:
            _limited_log.warning("%s: %s at %r: %s", self._config, peer.short, address, error)
            self.bonds.refused[error.code.name] += 1
            self._disproved[peer] = listed
            if link is not None:
                link.close(error.code, str(error))
        except (NetworkError, TimeoutError) as error:
            log.debug("%s: no bond with %s at %r: %s", self._config, peer.short, address, error)
            if isinstance(error, LinkClosed) and error.code in _NOT_A_MEMBER:
                self._disproved[peer] = listed
            if link is not None:
                link.close(CloseReason.TIMEOUT, "the handshake took too long")
            else:
                limit.failed_at = asyncio.get_running_loop().time()
        except Exception as error:  # noqa: BLE001 - the next address may be good
            _limited_log.warning(
                "%s: dialling %s at %r raised %r", self._config, peer.short, address, error
            )
            if link is not None:
                link.close(CloseReason.UNEXPECTED_CLOSE, "internal error")
        except asyncio.CancelledError:
            if link is not None:
                link.close(CloseReason.CANCELLED, "the group was closed")
            raise
        else:
            entry = self._newest(entry)
            if self.bonds.contains_peer(peer):
                link.close(CloseReason.ALREADY_BONDED, "the other link stays")
            elif not self._admission.allows(entry):
                self.bonds.refused[CloseReason.NOT_ALLOWED.name] += 1
                link.close(CloseReason.NOT_ALLOWED, NO_TICKET)
            else:
                self._form_bond(link, entry)
                await self._learn_peers(link, others)
        finally:
            self._handshaking.discard(peer)
        return self.bonds.contains_peer(peer)

    async def _compare(self, link: Link, entry: SignedPeerEntry, other: Digest) -> None:
        # Judged again: a pursuit may have begun for an older entry, which listed this very group.
        if self._admission.allows(entry):
            await self.comparisons.initiate(link, other)
        else:
            link.close(CloseReason.NOT_ALLOWED, NO_TICKET)

    # -- who wants to bond with us ------------------------------------------------------------------

    async def accept(self, link: Link, start: HandshakeStart) -> None:
        """A peer dialled us and named this group."""
        other = None if start.own_group is None else Digest.from_bytes(start.own_group)
        handshake = self._handshake if other is None else self.comparisons.handshake(other)
        try:
            entry = self._newest(handshake.verify(link, start))
            if self._admission.cached_verdict(entry) is None:
                async with self._admission_lock:
                    # Others have had nine tenths of the time by then.
                    await asyncio.sleep(self._next_admission_at - asyncio.get_running_loop().time())
                    self._admit_initiator(self._newest(entry))
            if link.closed:
                return
            entry = self._newest(entry)
            if other is not None:
                await self.comparisons.answer(link, other, admitted=self._admission.allows(entry))
                return
            self._resolve_duplicate(link)
            if not self._admission.allows(entry):
                raise HandshakeFailed(CloseReason.NOT_ALLOWED, NO_TICKET)
        except HandshakeFailed as error:
            self.bonds.refused[error.code.name] += 1
            log.debug("%s: refused %s: %s", self._config, link.remote.short, error)
            link.close(error.code, str(error))
            return
        bonded = [bond.peer() for bond in self.bonds]
        self._handshake.answer(link, self._node.entry(), bonded)
        self._form_bond(link, entry)

    def _admit_initiator(self, entry: SignedPeerEntry) -> None:
        """Whoever knows the key may come under many names with many tickets. So they are judged one after the
        other, and for a tenth of the time, as those are that `PeerSearch` finds."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        self._admission.allows(entry)
        ended = loop.time()
        self._next_admission_at = ended + IDLE_FACTOR * (ended - began)

    def _resolve_duplicate(self, link: Link) -> None:
        """Decides which link stays, see above.

        Raises:
            HandshakeFailed: not this one.
        """
        peer = link.remote
        bond = self.bonds.get(peer)
        if self._stopped or self._unwatch is None or peer == self._node.peer:
            raise HandshakeFailed(CloseReason.GROUP_NOT_FOUND, "this group is not running here")
        if bond is None:
            if peer in self._handshaking and self._node.peer < peer:
                raise HandshakeFailed(CloseReason.ALREADY_BONDED, "our own link is on its way")
            return
        age = asyncio.get_running_loop().time() - bond.formed_at
        if age < HANDSHAKE_TIMEOUT and not bond.is_terminated:
            raise HandshakeFailed(CloseReason.ALREADY_BONDED, "we are bonded")
        bond.end(CloseReason.ALREADY_BONDED, "a newer link takes its place")
        self._remove_bond(bond, BondTermination(CloseReason.ALREADY_BONDED, "replaced", died=False))

    # -- the bonds ----------------------------------------------------------------------------------

    def _form_bond(self, link: Link, entry: SignedPeerEntry) -> None:
        if self._stopped:  # in the very turn in which the other side agreed
            link.close(CloseReason.CANCELLED, "the group was closed")
            return
        bond = Bond(link, entry, self._config.consensus, self._on_message, self._on_bond_ended)
        formed = BondFormed(entry.raw)
        for other in self.bonds:
            other.send(formed)
        self.bonds.add(bond)
        self._known[bond.remote] = None
        log.info("%s: bonded with %s", self._config, bond.remote.short)
        self._node.feed(entry)
        self._listener.on_bonded(bond)
        self._schedule_reconcile()

    def _on_bond_ended(self, bond: Bond, termination: BondTermination) -> None:
        if self._remove_bond(bond, termination):
            wait = self._next_backoff(bond)
            self._start_redial(
                bond.remote, wait, _MAX_BACKOFF if termination.is_graceful else _MIN_BACKOFF
            )

    def _next_backoff(self, bond: Bond) -> float:
        age = asyncio.get_running_loop().time() - bond.formed_at
        wait = self._backoffs.get(bond.remote, _MIN_BACKOFF) if age < _STABLE_AGE else _MIN_BACKOFF
        self._backoffs[bond.remote] = min(2 * wait, _MAX_BACKOFF)
        return wait

    def _remove_bond(self, bond: Bond, termination: BondTermination) -> bool:
        if not self.bonds.remove(bond):
            return False
        log.info("%s: bond with %s ended: %s", self._config, bond.remote.short, termination.reason)
        self._listener.on_unbonded(bond, termination)
        return True

    def _on_message(self, bond: Bond, message: BondEvent) -> None:
        if self.bonds.get(bond.remote) is not bond:
            return  # it was read together with what took its place
        if isinstance(message, EntryUpdate):
            self._on_entry_update(bond, message.entry)
        elif isinstance(message, BondFormed):
            self._learn_peer(message.entry)
        else:
            self._listener.on_message(bond, message)

    def _on_entry_update(self, bond: Bond, raw: bytes) -> None:
        """The bonded peer's own entry changed. Somebody else's entry is not a change of its own."""
        peeked = SignedPeerEntry.peek(raw)
        if peeked.peer != bond.remote or not peeked.is_newer_than(bond.peer().entry):
            return
        entry = SignedPeerEntry.decode(raw)
        if bond.update(entry):
            self._node.feed(entry)
            if not self._admission.allows(entry):
                self._refuse(bond)
            self._schedule_reconcile()

    def _learn_peer(self, raw: bytes) -> None:
        """Who has a bond with us says that somebody has one with him."""
        peeked = SignedPeerEntry.peek(raw)
        known = self._listed(peeked.peer)
        if known is None or peeked.is_newer_than(known.entry):
            entry = SignedPeerEntry.decode(raw)
            if entry.entry.network == self._node.network_id and entry.entry.peer != self._node.peer:
                self._node.feed(entry)
        self._known[peeked.peer] = None
        if self._missing(peeked.peer) is not None:
            self._start_redial(peeked.peer, 0.0, _MIN_BACKOFF)

    async def _learn_peers(self, link: Link, raws: Iterable[bytes]) -> None:
        """One in each turn of the loop: checking a signature takes long, and heartbeats do not wait."""
        try:
            for raw in raws:
                self._learn_peer(raw)
                await asyncio.sleep(0)  # the turn
        except CodecError as error:
            link.close(CloseReason.PROTOCOL_VIOLATION, str(error)[:200])

    async def stop(self, reason: str, error: Callable[[], GroupTerminated]) -> None:
        """Says goodbye on every bond and dials no more."""
        self._stopped = True
        self._admission.end()
        if self._timer is not None:
            self._timer.cancel()
        if self._unwatch is not None:
            self._unwatch()
        tasks = list(self._redials.values())
        if self._searching is not None:
            tasks.append(self._searching)
        for task in tasks:
            task.cancel()
        endings = [bond.terminated() for bond in self.bonds]
        for bond in self.bonds:
            bond.depart(reason)
        await asyncio.gather(*tasks, *endings, return_exceptions=True)
        self.bonds.end(error)
