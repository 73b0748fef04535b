"""The result of a demo run."""

from __future__ import annotations

from statistics import median

import msgspec


class DemoReport(msgspec.Struct, kw_only=True):
    """The result of one run.

    Attributes:
        backend: The storage backend or URL.
        nodes: Number of nodes.
        seed: The seed for the timing of the kills.
        kills: Number of leaders killed.
        acknowledged: Number of acknowledged commands.
        unknown: Number of commands with an unknown outcome.
        unknown_applied: How many of those were applied.
        resent: Number of times a rejected command was resent.
        lost: Number of acknowledged commands that are missing, changed or duplicated on any node.
        generations: Number of times the data was replicated.
        entries: The length of the log.
        term: The last term.
        failover: Seconds from each kill to the next acknowledgement.
        seconds: Duration of the run.
        findings: A description of each problem.
    """

    backend: str
    nodes: int
    seed: int = 0
    kills: int = 0
    acknowledged: int = 0
    unknown: int = 0
    unknown_applied: int = 0
    resent: int = 0
    lost: int = 0
    generations: int = 0
    entries: int = 0
    term: int = 0
    failover: list[float] = []
    seconds: float = 0.0
    findings: list[str] = []

    @property
    def ok(self) -> bool:
        """Whether no command was lost and no other problem was detected."""
        return not self.lost and not self.findings

    def details(self) -> str:
        """Format the statistics for a human reader."""
        failover = (
            f"failover (kill to next acknowledgement): median {median(self.failover):.3f} s, "
            f"max {max(self.failover):.3f} s\n"
            if self.failover
            else ""
        )
        return (
            f"{self.nodes} nodes, {self.generations} generations, {self.entries} log entries, "
            f"term {self.term}, {self.seconds:.1f} s\n{failover}"
            f"rejected and resent: {self.resent}; "
            f"unknown outcome: {self.unknown} ({self.unknown_applied} of them applied)"
        )

    def summary(self) -> str:
        """Format the one-line summary that the demo prints last."""
        return (
            f"acknowledged={self.acknowledged} lost={self.lost} unknown={self.unknown} "
            f"kills={self.kills} backend={self.backend}"
        )
