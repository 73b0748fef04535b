"""`SchemaChange`: one difference between a `Machine`'s code and the schema that the log records.

Its `Verdict` says whether the changed code can be deployed, and what is needed first.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from mosaik.errors import ConfigError

_MAX_LISTED: Final = 5
_MAX_TEXT: Final = 1000


class Verdict(StrEnum):
    """What a change needs before it can be deployed."""

    #: Nothing.
    FREE = "free"
    #: Nothing, but it can be used only once every member has it.
    ADDITION = "addition"
    #: Stored values that fit. The leader checks them once every member has the change.
    NARROWING = "if data fits"
    #: Another edit, such as a version and a mark. A node refuses the code.
    NEEDS_MARK = "needs mark"


class SchemaChange(NamedTuple):
    """One difference between two schemas, worded for the application's developer.

    Attributes:
        text: What has changed, such as "field Order.note" or "field Order.fax was removed".
        advice: For `Verdict.NEEDS_MARK`, what to write instead. Otherwise a warning, or "".
        ends_rollback: Whether the earlier code is refused once the change is recorded.
        subject: What has changed, such as "field Order.fax", if `text` says more than that.
    """

    verdict: Verdict
    text: str
    advice: str = ""
    ends_rollback: bool = False
    subject: str = ""

    def __str__(self) -> str:
        text = f"{self.text} (ends the way back)" if self.ends_rollback else self.text
        return f"{text}. {self.advice}" if self.advice else text


class RowDoesNotFit(ConfigError):
    """A stored row does not fit the new types, and so prevents a schema change.

    The message quotes no stored data except the row's key, so it is safe to show in the group's status.
    """


def addition(text: str, *, ends_rollback: bool = True) -> SchemaChange:
    """Return a change with the verdict `ADDITION`, which takes effect once every member has it."""
    return SchemaChange(Verdict.ADDITION, text, ends_rollback=ends_rollback)


def needs_mark(text: str, advice: str) -> SchemaChange:
    """Return a schema change that a node refuses until the developer edits the code as ``advice`` says."""
    return SchemaChange(Verdict.NEEDS_MARK, text, advice)


def describe_refusals(changes: Iterable[SchemaChange]) -> str:
    """List the first few changes that a node refuses, each on a line with its remedy, or return ""."""
    refused = [f"{each!s:.{_MAX_TEXT}}" for each in changes if each.verdict is Verdict.NEEDS_MARK]
    if len(refused) > _MAX_LISTED:
        rest = f"`mosaik schema check` lists {len(refused) - _MAX_LISTED} more"
        refused = [*refused[:_MAX_LISTED], rest]
    return ".\n".join(refused)
