"""Exceptions with which a conformance rule reports that it did not pass, and their descriptions."""

from mosaik._system.shortage import with_causes
from mosaik.storage.stacks import format_stack, lines_of, origin_of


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


def related_errors(error: BaseException) -> list[BaseException]:
    """Return an error and its causes, followed by any earlier store errors during whose handling it arose.

    A second failure, such as that of `close()` after a failed write, must not hide the first. An error that
    the store has caught itself is left out, because its secrets were not masked.
    """
    causes = with_causes(error)
    found = causes.copy()
    for each in found:  # The list grows.
        handled = each.__context__
        if handled is not None and not any(line.is_foreign for line in lines_of(handled)[:1]):
            found += [other for other in with_causes(handled) if other not in found]
    return causes + [each for each in found[len(causes) :] if origin_of(each)]


def describe_error(error: BaseException) -> str:
    """Describe an error for a report: its class, text, causes and notes, and where the store raised it."""
    text = f"{type(error).__name__}: {error}"
    causes = with_causes(error)
    for each in related_errors(error):
        if each not in causes:
            text += f"\nafter {type(each).__name__}: {each}"
        elif (str(each) or type(each).__name__) not in text:
            text += f"\ncaused by {type(each).__name__}: {each}"
        if not isinstance(each, RuleViolation):
            text += format_stack(lines_of(each))
    return "\n".join([text, *getattr(error, "__notes__", ())])
