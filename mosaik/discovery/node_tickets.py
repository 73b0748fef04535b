"""The issuer's keys and the ticket file of a configured node. Both can be reloaded while it runs."""

import logging
import time
from collections.abc import Callable
from typing import Final

from mosaik._util.secret_file import KeyFile
from mosaik.config import GroupSection
from mosaik.discovery.interface import Discovery
from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets import Jwt, Ticket, load_verifying_key
from mosaik.tickets.keys.base import VerifyingKey
from mosaik.tickets.token import MAX_TOKEN, JwtHeader

_logger = logging.getLogger("mosaik.node")

#: The name of the key set. It enters the group id instead of the keys, so that they can be rotated.
_KEY_SET_NAME: Final = "issuer"


class NodeTickets:
    """The validator and the ticket that a node's `[group]` settings describe; see `build_validator`."""

    def __init__(self, group: GroupSection, *, allow_group_access: bool = False) -> None:
        self._group = group
        self._allow_group_access = allow_group_access
        self.validator: Final = build_validator(group, allow_group_access=allow_group_access)

    def publish(self, discovery: Discovery) -> list[str]:
        """Read the ticket file and replace the ticket in this node's entry.

        A missing or invalid ticket is only logged and returned, because a node must run once to get the id
        for which its ticket is issued. An invalid ticket never replaces a valid one.
        """
        path, me = self._group.ticket_file, discovery.me()
        if path is None:
            return []
        remedy = (
            f"write a ticket for {me.peer} to {path}, and run `mosaik reload` or call "
            "renew_tickets()"
        )
        try:
            token = KeyFile(path, "ticket", limit=MAX_TOKEN + 2).content.strip()
        except ConfigError as error:
            return _logged(f"cannot load this node's ticket: {error}; {remedy}")
        problems: list[str] = []
        if reason := self._rejection_reason(token, me):
            published = [ticket.data for ticket in me.tickets if ticket.class_ == Jwt.class_]
            if any(not self._rejection_reason(each, me) for each in published):
                return _logged(f"this node keeps its old ticket: {reason}; {remedy}")
            problems = _logged(f"peers will reject this node's ticket: {reason}; {remedy}")
        discovery.replace_ticket(Ticket(Jwt.class_, token))
        return problems

    def _rejection_reason(self, token: bytes, me: PeerEntry) -> str:
        """Return the reason why this node's ticket is invalid, or an empty string if it looks valid."""
        try:
            if self.validator is not None:
                self.validator.validate(token, me, time.time())
            else:
                JwtHeader.parse(token)
        except InvalidTicket as error:
            return error.reason
        return ""

    def reload(
        self, discovery: Discovery, read_settings: Callable[[], GroupSection] | None = None
    ) -> list[str]:
        """Reload the issuer's keys and the ticket file. If the keys cannot be read, the old ones stay.

        `read_settings` returns the current settings, or raises `ConfigError`. The result has the messages
        about what could not be reloaded.
        """
        problems: list[str] = []
        try:
            self._reload_keys(self._group if read_settings is None else read_settings())
        except ConfigError as error:
            problems = _logged(f"keeping the previous issuer keys: {error}", logging.ERROR)
        return problems + self.publish(discovery)

    def _reload_keys(self, group: GroupSection) -> None:
        if self.validator is not None:
            if not group.issuer_keys:
                raise ConfigError(
                    "[group] issuer_keys is now empty, and a group without tickets has a "
                    "different id; restart the node to join that group"
                )
            self.validator.replace_keys(*_load_issuer_keys(group, self._allow_group_access))
            _logger.info(
                "tickets are now verified with the keys in %s", ", ".join(group.issuer_keys)
            )
        if (group.issuer, group.audience) != (self._group.issuer, self._group.audience):
            _logger.warning("changes to [group] issuer and audience take effect at the next start")
        self._group = group


def _logged(problem: str, level: int = logging.WARNING) -> list[str]:
    _logger.log(level, "%s", problem)
    return [problem]


def _load_issuer_keys(group: GroupSection, allow_group_access: bool) -> list[VerifyingKey]:
    return [
        load_verifying_key(path, allow_group_access=allow_group_access)
        for path in group.issuer_keys
    ]


def build_validator(group: GroupSection, *, allow_group_access: bool = False) -> Jwt | None:
    """Return the validator for the configured group, or None if it requires no tickets."""
    if not group.issuer_keys:
        if group.issuer is not None or group.audience is not None:
            raise ConfigError(
                "[group] issuer or audience is set, but there is no key to verify "
                "tickets with; set [group] issuer_keys"
            )
        return None
    validator = Jwt.key_set(_KEY_SET_NAME, *_load_issuer_keys(group, allow_group_access))
    if group.issuer is not None:
        validator = validator.allow_issuer(group.issuer)
    if group.audience is not None:
        validator = validator.allow_audience(group.audience)
    return validator
