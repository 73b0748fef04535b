"""Command-line options and the coverage report of the consensus tests."""

from collections import Counter
from typing import Any

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite-transcripts",
        action="store_true",
        help="update the golden transcripts of the consensus core",
    )


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Print the combined coverage of all simulated seeds, from all worker processes."""
    seeds, steps = 0, 0
    counts: Counter[str] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            for name, value in getattr(report, "user_properties", ()):
                if name == "simulation":
                    seeds, steps = seeds + value[0], steps + value[1]
                    counts.update(value[2])
    if seeds:
        terminalreporter.section("consensus simulation")
        means = ", ".join(f"{name} {n / seeds:.2f}" for name, n in sorted(counts.items()))
        terminalreporter.line(f"{seeds} seeds, {steps} steps; means per seed: {means}")
