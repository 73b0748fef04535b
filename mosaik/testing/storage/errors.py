"""Exceptions with which a conformance rule reports that it did not pass."""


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
