"""Consensus groups: how they are joined, asked and awaited."""

from mosaik.groups.bonds.bond import Bond, Bonds, BondTermination
from mosaik.groups.builder import KeyStage, MachineStage, StorageStage
from mosaik.groups.config import (
    ConsensusConfig,
    ConsensusConfigBuilder,
    GroupConfig,
    LeadershipPreference,
    Normal,
    Observer,
    Reluctant,
)
from mosaik.groups.group import Group
from mosaik.groups.key import GroupKey
from mosaik.groups.manager import Groups
from mosaik.groups.results import AppliedRange, Consistency, Pending
from mosaik.groups.session import Session
from mosaik.groups.status import GroupReport, LogReport, MemberReport
from mosaik.groups.when import When
from mosaik.tickets.validator import TicketValidator

__all__ = [
    "AppliedRange",
    "Bond",
    "BondTermination",
    "Bonds",
    "ConsensusConfig",
    "ConsensusConfigBuilder",
    "Consistency",
    "Group",
    "GroupConfig",
    "GroupKey",
    "GroupReport",
    "Groups",
    "KeyStage",
    "LeadershipPreference",
    "LogReport",
    "MachineStage",
    "MemberReport",
    "Normal",
    "Observer",
    "Pending",
    "Reluctant",
    "Session",
    "StorageStage",
    "TicketValidator",
    "When",
]
