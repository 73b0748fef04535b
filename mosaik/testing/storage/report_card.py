"""The report card: every rule tried on a store, and the marks that it has earned."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from mosaik.testing.storage.backend import BackendUnderTest
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable
from mosaik.testing.storage.rule import Guarantee, Rule
from mosaik.testing.storage.rulebook import rules

__all__ = [
    "NOT_SELECTED",
    "GuaranteeVerdict",
    "ReportCard",
    "RuleOutcome",
    "RuleResult",
    "check_backend",
    "run_rule",
]

#: The detail of rules that were left out.
NOT_SELECTED: Final = "it was not asked for"


class RuleOutcome(StrEnum):
    """What came of trying a rule."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_VERIFIED = "not verified"
    NOT_APPLICABLE = "not applicable"


class GuaranteeVerdict(StrEnum):
    """What came of a mark."""

    VERIFIED = "verified"
    #: Every rule that could be tried was kept; some could not be tried here.
    NOT_VERIFIED = "not verified"
    #: It is not declared, and at least one rule is broken: as it says of itself.
    NOT_CLAIMED = "not claimed"
    #: It is declared, or owed by all, and a rule is broken.
    FAILED = "failed"
    #: It is not declared, and yet every rule is kept: nobody can rely on that.
    CLAIM_MISSING = "claim missing"


class RuleResult(msgspec.Struct, frozen=True):
    """One rule, tried.

    Attributes:
        detail: why it is broken, not attested or not applicable.
        seconds: how long it took.
        disks: how many disks were tried that a power failure may leave.
    """

    rule: str
    statement: str
    guarantee: Guarantee
    outcome: RuleOutcome
    detail: str = ""
    seconds: float = 0.0
    crash_states: int = 0


class ReportCard(msgspec.Struct, frozen=True):
    """What a store owes, and what it keeps.

    Attributes:
        url: the template that named the store.
        engine: what it says of itself.
        claims: what it declares.
        results: of every rule.
    """

    url: str
    engine: str
    claims: frozenset[Guarantee]
    results: Sequence[RuleResult]

    @property
    def verdicts(self) -> dict[Guarantee, GuaranteeVerdict]:
        """Each mark and what came of it."""
        return {guarantee: self._verdict(guarantee) for guarantee in Guarantee}

    @property
    def passed(self) -> bool:
        """Nothing that is owed or declared is broken, and nothing is kept by accident."""
        return not {GuaranteeVerdict.FAILED, GuaranteeVerdict.CLAIM_MISSING} & set(
            self.verdicts.values()
        )

    def _verdict(self, guarantee: Guarantee) -> GuaranteeVerdict:
        outcomes = {result.outcome for result in self.results if result.guarantee is guarantee}
        outcomes.discard(RuleOutcome.NOT_APPLICABLE)
        claimed = guarantee is Guarantee.FUNCTIONAL or guarantee in self.claims
        if RuleOutcome.FAILED in outcomes:
            return GuaranteeVerdict.FAILED if claimed else GuaranteeVerdict.NOT_CLAIMED
        if RuleOutcome.NOT_VERIFIED in outcomes or not outcomes:
            return GuaranteeVerdict.NOT_VERIFIED
        return GuaranteeVerdict.VERIFIED if claimed else GuaranteeVerdict.CLAIM_MISSING


def run_rule(
    each: Rule, backend: BackendUnderTest, *, seed: int = 0, thorough: bool = False
) -> RuleResult:
    """Tries one rule on a store of its own; see `check`."""
    started = time.monotonic()
    outcome, detail, crash_states = RuleOutcome.PASSED, "", 0
    try:
        with RuleContext(backend, seed=seed, thorough=thorough) as context:
            try:
                each.check(context)
            finally:
                crash_states = context.crash_states
    except NotApplicable as reason:
        outcome, detail = RuleOutcome.NOT_APPLICABLE, str(reason)
    except NotVerifiable as reason:
        outcome, detail = RuleOutcome.NOT_VERIFIED, str(reason)
    except Exception as error:  # noqa: BLE001  # whatever a backend raises is its answer
        notes: list[str] = getattr(error, "__notes__", [])  # where Hypothesis shows the steps
        outcome, detail = (
            RuleOutcome.FAILED,
            "\n".join([f"{type(error).__name__}: {error}", *notes]),
        )
    seconds = time.monotonic() - started
    return RuleResult(
        each.id, each.statement, each.guarantee, outcome, detail, round(seconds, 3), crash_states
    )


def check_backend(
    backend: BackendUnderTest,
    *,
    seed: int = 0,
    thorough: bool = False,
    only: Sequence[Rule] | None = None,
    progress: Callable[[], None] | None = None,
) -> ReportCard:
    """Tries every rule and fills in the card.

    Args:
        thorough: try every disk that a power failure may leave of a history, which takes minutes, and not
            only a sample of them.
        only: these; then the card says of the others that they are not attested.
        progress: is called after each rule.
    """
    results: list[RuleResult] = []
    for each in rules():
        if only is not None and each not in only:
            skipped = RuleOutcome.NOT_VERIFIED
            results.append(
                RuleResult(each.id, each.statement, each.guarantee, skipped, NOT_SELECTED)
            )
            continue
        results.append(run_rule(each, backend, seed=seed, thorough=thorough))
        if progress is not None:
            progress()
    description = backend.describe()
    claims = frozenset(
        guarantee for guarantee in Guarantee if guarantee.capability in description.capabilities
    )
    return ReportCard(backend.redacted_template, description.engine, claims, results)
