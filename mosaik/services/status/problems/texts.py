"""Filling in the texts of a problem."""

from collections.abc import Mapping

from mosaik.protocol.reports.background import BACKGROUND_PROBLEMS
from mosaik.protocol.reports.group import Problem

#: The severity, message and remedy of each problem, by its code.
type Texts = Mapping[str, tuple[str, str, str]]


def describe(texts: Texts, code: str, peer: str | None = None, **values: object) -> Problem:
    """Return the problem with this code, with ``values`` filled into its texts."""
    severity, message, remedy = texts[code]
    message, remedy = message.format_map(values), remedy.format_map(values)
    return Problem(
        code=code,
        severity=severity,
        message=message,
        remedy=remedy,
        peer=peer,
        is_background=code in BACKGROUND_PROBLEMS,
    )
