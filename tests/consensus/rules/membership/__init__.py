"""Rules of `mosaik.consensus.membership`."""

from tests.consensus.rules.membership import (
    bootstrap_decision,
    bootstrap_proposal,
    bootstrap_settings,
    bootstrap_timing,
    departures,
    durability,
    incarnation,
    join,
    leave,
    merge,
    reconfigure,
    restored,
    settings,
    succession,
    zones,
)

__all__ = [
    "bootstrap_decision",
    "bootstrap_proposal",
    "bootstrap_settings",
    "bootstrap_timing",
    "departures",
    "durability",
    "incarnation",
    "join",
    "leave",
    "merge",
    "reconfigure",
    "restored",
    "settings",
    "succession",
    "zones",
]
