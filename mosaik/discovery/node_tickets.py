"""The tickets that a node's settings name: which it asks for, and which it shows, from files that may be
exchanged."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final

from mosaik._util.secret_file import KeyFile
from mosaik.config import GroupSection
from mosaik.discovery.discovery import Discovery
from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets import Jwt, Ticket, load_verifying_key
from mosaik.tickets.keys.base import VerifyingKey
from mosaik.tickets.token import MAX_TOKEN, JwtHeader

__all__ = ["NodeTickets", "build_validator"]

_logger = logging.getLogger("mosaik.node")

#: Enters the group's id in the place of the keys, so that these may be exchanged.
_KEY_SET_NAME: Final = "issuer"


class NodeTickets:
    """What the settings of a group say of tickets.

    Args:
        group: those that the node was started with.
        allow_group_access: accept key files that their group can access.

    Attributes:
        validator: judges the members' tickets; None where none are asked for.

    Raises:
        ConfigError: a key's file cannot be used, or there is an issuer or audience and no key.
    """

    def __init__(self, group: GroupSection, *, allow_group_access: bool = False) -> None:
        self._group = group
        self._allow_group_access = allow_group_access
        self.validator: Final = build_validator(group, allow_group_access=allow_group_access)

    def publish(self, discovery: Discovery) -> None:
        """Puts the node's ticket into its entry, in the place of the one before.

        That there is none, or one that this node would not accept itself, is logged: a node has its id only
        when it has run, and its ticket after that. One that counts does not make room for one that does not.
        """
        path, me = self._group.ticket_file, discovery.me()
        if path is None:
            return
        remedy = (
            f"write a ticket for {me.peer} to {path}, and have it read: send `mosaik node` SIGHUP, or call "
            "renew_tickets()"
        )
        try:
            token = KeyFile(path, "ticket", limit=MAX_TOKEN + 2).content.strip()
        except ConfigError as error:
            _logger.warning("no new ticket to show: %s; %s", error, remedy)
            return
        if reason := self._rejection_reason(token, me):
            published = [ticket.data for ticket in me.tickets if ticket.class_ == Jwt.class_]
            if any(not self._rejection_reason(each, me) for each in published):
                _logger.warning("this node goes on with its old ticket: %s; %s", reason, remedy)
                return
            _logger.warning("others will refuse this node's ticket: %s; %s", reason, remedy)
        discovery.replace_ticket(Ticket(Jwt.class_, token))

    def _rejection_reason(self, token: bytes, me: PeerEntry) -> str:
        """What is wrong with a ticket of this node, as far as it can tell."""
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
    ) -> None:
        """Reads the files again that the settings name. Keys that cannot be read change nothing.

        Args:
            reread: gives what the settings are by now; raises `ConfigError` when they cannot be read.
        """
        try:
            self._reload_keys(self._group if read_settings is None else read_settings())
        except ConfigError as error:
            _logger.error("the issuer's keys stay what they were: %s", error)  # noqa: TRY400 - no bug
        self.publish(discovery)

    def _reload_keys(self, group: GroupSection) -> None:
        if self.validator is not None:
            if not group.issuer_keys:
                raise ConfigError(
                    "[group] issuer_keys names none any more, and without tickets it is another group; stop "
                    "the node to join that"
                )
            self.validator.replace_keys(*_load_issuer_keys(group, self._allow_group_access))
            _logger.info(
                "tickets count by the keys in %s from now on", ", ".join(group.issuer_keys)
            )
        if (group.issuer, group.audience) != (self._group.issuer, self._group.audience):
            _logger.warning("[group] issuer and audience count from the next start on")
        self._group = group


def _load_issuer_keys(group: GroupSection, allow_group_access: bool) -> list[VerifyingKey]:
    return [
        load_verifying_key(path, allow_group_access=allow_group_access)
        for path in group.issuer_keys
    ]


def build_validator(group: GroupSection, *, allow_group_access: bool = False) -> Jwt | None:
    """Who judges the tickets of the group that is configured; None where none are asked for.

    Raises:
        ConfigError: a key's file cannot be used, or there is an issuer or audience and no key.
    """
    if not group.issuer_keys:
        if group.issuer is not None or group.audience is not None:
            raise ConfigError(
                "[group] issuer and audience say which tickets count, and there is no key to verify them "
                "with; set [group] issuer_keys"
            )
        return None
    validator = Jwt.key_set(_KEY_SET_NAME, *_load_issuer_keys(group, allow_group_access))
    if group.issuer is not None:
        validator = validator.allow_issuer(group.issuer)
    if group.audience is not None:
        validator = validator.allow_audience(group.audience)
    return validator
