"""Exceptions with which a conformance rule reports that it did not pass, and their descriptions."""

from mosaik._system.shortage import with_causes
from mosaik.storage.stacks import format_stack, lines_of


class RuleViolation(AssertionError):
    """The backend violates a rule. The message says what was expected and what was observed."""


class NotVerifiable(Exception):
    """The rule cannot be checked on this machine or with this backend.

    The rule's guarantee is then reported as not verified. The message says what is missing, for
    example strace.
    """


class NotApplicable(NotVerifiable):
    """The rule concerns a feature that the backend does not have, such as a server or an option.

    Unlike `NotVerifiable`, this does not prevent the rule's guarantee from being verified.
    """


def describe_error(error: BaseException) -> str:
    """Describe an error by its class and text, its causes, the store's lines that raised, and its notes."""
    text = f"{type(error).__name__}: {error}"
    for each in with_causes(error):
        if (str(each) or type(each).__name__) not in text:
            text += f"\ncaused by {type(each).__name__}: {each}"
        if not isinstance(each, RuleViolation):
            text += format_stack(lines_of(each))
    return "\n".join([text, *getattr(error, "__notes__", ())])
