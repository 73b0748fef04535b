"""What a member lets a client do: the check of its key or credential, and of each of its requests.

Theory of operation
-------------------
A role and its limits never change, so the member that receives a request decides on them alone, before
anything enters the log. What depends on replicated state is decided when a command is applied: whether its
caller is revoked, and whose lease it names. For that, the member stamps each command with the caller's name.

A credential may be limited to named commands and queries. The member takes the name from the class of the
decoded call, so it checks what the machine will run. mosaik's own calls have no such name. That includes a
`Pack`, whose calls only the leader decodes, so the client of such a credential sends them one by one.

A member checks for a revocation before it runs a client's query or sends it events. Even a member that is
cut off or replays its log therefore shows a client only states from before its revocation.
"""

import hmac
import time
from collections.abc import Iterable
from difflib import get_close_matches
from math import inf
from typing import Any, Final, NamedTuple

from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik.errors import InvalidTicket, PermissionDenied
from mosaik.primitives.access import Caller, OperatorCommand
from mosaik.primitives.entry import InternalCommand
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry
from mosaik.protocol.clients.wire import Hello, prove, transcript
from mosaik.protocol.identity.credential import claims_codec
from mosaik.protocol.identity.key import GroupKey
from mosaik.replica.bonds.admission import NO_TICKET
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.server.operator_log import log_request
from mosaik.state_machine.protocol.calls import name_of
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.transport.contract import CloseReason, Link

#: The commands that `authorize` refuses or logs even for a client with the group key.
PRIVILEGED: Final = (InternalCommand, OperatorCommand)

_limited_log: Final = RateLimitedLog(get_logger("mosaik.groups"))


class Pass(NamedTuple):
    """A client's proven right of access: the group key ``key``, or a credential issued by that key.

    ``proof`` is what the member sends back, to prove that it has the key too. ``expires`` is a Unix time.
    """

    key: GroupKey
    proof: bytes
    caller: Caller | None = None
    expires: float = inf

    def check(self, running: RunningGroup, entry: PeerEntry | None) -> float:
        """Check the key, the credential and the tickets, and return the Unix time when the first expires.

        Clients, operators and etcd logins are admitted by this check, and keep their connection only while it
        passes. ``entry`` is the client's description of itself. It has each `Ticket` that the group may
        require besides the key. It is None for an etcd login, which can present none.

        Raises:
            PermissionDenied: The key was retired, or the credential has expired or was revoked.
            InvalidTicket: The group requires a ticket that the entry lacks.
        """
        config = running.config
        if config.keys.find(self.key.fingerprint) is None:
            if self.caller is None:
                raise PermissionDenied("the group key was retired. Use its successor", "expired")
            text = f"the group key that issued the credential {self.caller.name!r} was retired"
            raise PermissionDenied(f"{text}. Issue a new one", "expired")
        if (denial := self.refusal(running)) is not None:
            raise denial
        if entry is not None:
            return min(self.expires, config.authorize_peer(entry, time.time()).seconds)
        if config.auth:
            raise PermissionDenied("the group requires a ticket", "foreign")
        return self.expires

    def enforce(self, running: RunningGroup, entry: PeerEntry, link: Link) -> float:
        """Return the Unix time at which the client's access expires, or close its link and return 0.

        The link is closed if `check` fails.
        """
        try:
            return self.check(running, entry)
        except PermissionDenied as denial:
            report_denial(running, denial.reason, denial)
            link.close(CloseReason.NOT_ALLOWED, str(denial))
        except InvalidTicket as error:
            template = "%s: disconnecting the client %s: %s"
            _limited_log.warning(template, running.config, entry.label, error.reason)
            link.close(CloseReason.NOT_ALLOWED, NO_TICKET)
        return 0.0

    def refusal(self, running: RunningGroup) -> PermissionDenied | None:
        """Return why a group no longer accepts the credential, or None. This part of `check` is cheap."""
        if self.caller is None:
            return None
        if time.time() >= self.expires:
            running.state.expiries.on_expired(self.caller.name, self.expires)
            when = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(self.expires))
            message = f"the credential {self.caller.name!r} expired at {when} UTC. Issue a new one"
            return PermissionDenied(message, "expired")
        return running.host.applier.sessions.access.refusal(self.caller.name)


def identify(
    link: Link, hello: Hello, keys: list[GroupKey], me: PeerId, network: Digest
) -> Pass | None:
    """Return a client's `Pass` if its `Hello` proves one of these keys or a credential issued by one.

    Otherwise return None. A credential with invalid claims raises `CodecError`.
    """
    if not hello.claims:
        for key in keys:
            if hmac.compare_digest(hello.proof, prove(key, link, me, network, by_client=True)):
                return Pass(key, prove(key, link, me, network, by_client=False))
        return None
    claims, signed = claims_codec.decode(hello.claims), transcript(link, me, network)
    issuer = next((each for each in keys if each.fingerprint == claims.issuer), None)
    if issuer is None or issuer.is_public:
        return None
    if not hmac.compare_digest(hello.proof, issuer.credential_for(hello.claims).proof(signed)):
        return None
    return Pass(issuer, issuer.member_key().sign(signed), claims.caller, claims.expires or inf)


def has_privileged(commands: Iterable[object]) -> bool:
    """Return True if one of these commands is internal to mosaik or for operators; see `PRIVILEGED`."""
    return any(issubclass(cls, PRIVILEGED) for cls in {*map(type, commands)})


def authorize(
    running: RunningGroup, caller: Caller | None, request: object, *, is_command: bool
) -> None:
    """Raise `PermissionDenied` unless a client may make a command, a query or an `EventRequest`.

    ``caller`` is None for a client with the group key. A refusal is logged and counted. An operator's
    command is logged too.
    """
    try:
        if isinstance(request, InternalCommand):
            raise PermissionDenied("not permitted: only a member may submit an internal command")
        if caller is not None:
            if (refusal := running.host.applier.sessions.access.refusal(caller.name)) is not None:
                raise refusal
            if is_command and (refusal := caller.lacks("write", "a command")) is not None:
                raise refusal
            if caller.allow:
                _require_allowed(running, caller, request)
            running.host.authorize(caller, request)
    except PermissionDenied as error:
        report_denial(running, error.reason, error)
        raise
    if is_command and isinstance(request, OperatorCommand):
        log_request(running, caller, repr(request))


def _require_allowed(running: RunningGroup, caller: Caller, request: Any) -> None:
    """Raise `PermissionDenied` unless the request is among the calls to which a credential is limited."""
    if request is None:  # The closing of a session.
        return
    declared, machine = running.host.call_names, type(running.machine).__name__
    if declared is None:
        raise caller.denial(
            f"is limited to named commands and queries, which only a Machine has, not {machine}"
        )
    if type(request) is EventRequest:
        if not caller.allow_watch:
            raise caller.denial("may not watch, because it was issued without --allow-watch")
        return
    name = name_of(request.__class__)
    if name in caller.allow and name in declared:
        return
    condition = f"may not call {name!r}"
    # A misspelled name shows only here, because issuing a credential needs no machine.
    if unknown := get_close_matches(name, caller.allow - declared, n=1, cutoff=0):
        condition += f". It allows {unknown[0]!r:.100}, which is no command or query of {machine}"
    raise caller.denial(condition)


def report_denial(running: RunningGroup, reason: str, detail: object) -> None:
    """Count and log that a client was refused.

    ``reason`` is the `PermissionDenied.reason`, or "foreign" for a client that has no key of the group.
    """
    counters, name = running.activity.counters, f"denied_{reason}"
    setattr(counters, name, getattr(counters, name) + 1)
    template = f"%s: refused a client ({reason}): %s"  # Each reason has its own rate limit.
    _limited_log.warning(template, running.config, detail)


def report_if_denied(running: RunningGroup, result: object) -> bool:
    """If a call's ``result`` says that the client lacked a permission, log that and return True."""
    is_denied = isinstance(result, PermissionDenied) and result.reason == "insufficient"
    if is_denied:
        report_denial(running, "insufficient", result)
    return is_denied
