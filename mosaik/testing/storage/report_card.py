"""Run the conformance rules against a backend and summarize the results in a report card."""

import time
from collections.abc import Callable, Collection, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from mosaik.storage import Description
from mosaik.testing.storage.backend import BackendUnderTest
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, describe_error
from mosaik.testing.storage.hangs import StoreHung, ending_hangs
from mosaik.testing.storage.registry import Guarantee, Rule
from mosaik.testing.storage.rulebook import rules
from mosaik.testing.storage.worker.client import WorkerTimeout

#: The `detail` of a rule that the caller did not select.
NOT_SELECTED: Final = "the rule was not selected"
#: The beginnings of the `detail` of a rule in which the store hung.
_HANGS: Final = (StoreHung.__name__, WorkerTimeout.__name__)


class RuleOutcome(StrEnum):
    """The outcome of running one rule.

    Attributes:
        PASSED: The backend follows the rule.
        FAILED: The backend violates the rule, or raised an unexpected exception.
        NOT_VERIFIED: The rule could not be checked here, or was not selected.
        NOT_APPLICABLE: The rule concerns a feature that the backend does not have.
    """

    PASSED = "passed"
    FAILED = "failed"
    NOT_VERIFIED = "not verified"
    NOT_APPLICABLE = "not applicable"


class GuaranteeVerdict(StrEnum):
    """The verdict on one guarantee, from the outcomes of its rules and the backend's claims.

    Attributes:
        VERIFIED: The guarantee is claimed or required, and every applicable rule passed.
        NOT_VERIFIED: No rule failed, but some could not be checked or none was applicable.
        NOT_CLAIMED: The guarantee is not claimed, and the backend does not meet it. This is not an
            error.
        FAILED: The guarantee is claimed or required, and a rule failed.
        CLAIM_MISSING: Every applicable rule passed, but the backend does not claim the guarantee.
            This is not an error. It may declare the capability, so that users can rely on it.
    """

    VERIFIED = "verified"
    NOT_VERIFIED = "not verified"
    NOT_CLAIMED = "not claimed"
    FAILED = "failed"
    CLAIM_MISSING = "claim missing"


class RuleResult(msgspec.Struct, frozen=True):
    """The result of running one rule.

    Attributes:
        rule: The rule's id.
        statement: The rule's statement.
        guarantee: The guarantee that the rule belongs to.
        outcome: Whether the backend passed.
        detail: The reason for any outcome other than `PASSED`.
        seconds: The running time.
        crash_states: The number of simulated power failures that were checked.
        refusals: The number of those after which the store refused to open, where the rule allows that.
        first_refusal: The first such power failure, and the store's error.
    """

    rule: str
    statement: str
    guarantee: Guarantee
    outcome: RuleOutcome
    detail: str = ""
    seconds: float = 0.0
    crash_states: int = 0
    refusals: int = 0
    first_refusal: str = ""


class ReportCard(msgspec.Struct, frozen=True):
    """The results of all rules for one backend.

    Attributes:
        url: The backend's URL template, without a password.
        engine: The engine's name and version, as the backend reports them.
        claims: The guarantees that the backend declares as capabilities.
        results: One result per rule.
        waived: The guarantees that the caller accepts without verification.
    """

    url: str
    engine: str
    claims: frozenset[Guarantee]
    results: Sequence[RuleResult]
    waived: frozenset[Guarantee] = frozenset()

    @property
    def verdicts(self) -> dict[Guarantee, GuaranteeVerdict]:
        """The verdict on each guarantee."""
        return {guarantee: self._verdict(guarantee) for guarantee in Guarantee}

    @property
    def failed(self) -> bool:
        """Whether any verdict is `FAILED`."""
        return GuaranteeVerdict.FAILED in self.verdicts.values()

    @property
    def not_run(self) -> list[str]:
        """The ids of the rules that were not selected."""
        return sorted(each.rule for each in self.results if each.detail == NOT_SELECTED)

    @property
    def unverified(self) -> list[Guarantee]:
        """The claimed or required guarantees whose verdict is `NOT_VERIFIED`, unless they are waived."""
        needed = {Guarantee.FUNCTIONAL, *self.claims} - self.waived
        return [
            guarantee
            for guarantee, verdict in self.verdicts.items()
            if guarantee in needed and verdict is GuaranteeVerdict.NOT_VERIFIED
        ]

    @property
    def passed(self) -> bool:
        """Whether nothing has `failed` and nothing is `unverified`."""
        return not (self.failed or self.unverified)

    def _verdict(self, guarantee: Guarantee) -> GuaranteeVerdict:
        outcomes = {result.outcome for result in self.results if result.guarantee is guarantee}
        outcomes.discard(RuleOutcome.NOT_APPLICABLE)
        claimed = guarantee is Guarantee.FUNCTIONAL or guarantee in self.claims
        if RuleOutcome.FAILED in outcomes:
            return GuaranteeVerdict.FAILED if claimed else GuaranteeVerdict.NOT_CLAIMED
        if RuleOutcome.NOT_VERIFIED in outcomes or not outcomes:
            return GuaranteeVerdict.NOT_VERIFIED
        if claimed or guarantee.capability is None:
            return GuaranteeVerdict.VERIFIED
        if guarantee in claimable(self.claims):
            return GuaranteeVerdict.CLAIM_MISSING
        return GuaranteeVerdict.NOT_CLAIMED


def claims_of(description: Description) -> frozenset[Guarantee]:
    """Return the guarantees that a store declares as capabilities."""
    return frozenset(each for each in Guarantee if each.capability in description.capabilities)


def claimable(claims: frozenset[Guarantee]) -> list[Guarantee]:
    """Return the guarantees that a backend does not declare yet, but could declare.

    Sync-failure safety can be declared only by a backend that already declares power safety.
    """
    barred = () if Guarantee.POWER_SAFE in claims else (Guarantee.SYNC_FAILURE_SAFE,)
    return [each for each in Guarantee if each.capability and each not in {*claims, *barred}]


def run_rule(
    rule: Rule, backend: BackendUnderTest, *, seed: int = 0, thorough: bool = False
) -> RuleResult:
    """Run one rule on fresh temporary stores.

    Args:
        rule: The rule to run.
        backend: The backend to test.
        seed: The seed for the rule's random choices.
        thorough: Check every simulated power failure instead of a sample.

    Returns:
        The result. An exception from the backend is reported as a failure, not raised.
    """
    started = time.monotonic()
    outcome, detail, crash_states = RuleOutcome.PASSED, "", 0
    refusals: list[str] = []
    try:
        with ending_hangs(), RuleContext(backend, seed=seed, thorough=thorough) as context:
            try:
                rule.check(context)
            finally:
                crash_states, refusals = context.crash_states, context.refusals
    except NotApplicable as reason:
        outcome, detail = RuleOutcome.NOT_APPLICABLE, str(reason)
    except NotVerifiable as reason:
        outcome, detail = RuleOutcome.NOT_VERIFIED, str(reason)
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001  # some drivers' errors are not an Exception
        outcome, detail = RuleOutcome.FAILED, describe_error(error)
    return RuleResult(
        rule.id,
        rule.statement,
        rule.guarantee,
        outcome,
        detail,
        seconds=round(time.monotonic() - started, 3),
        crash_states=crash_states,
        refusals=len(refusals),
        first_refusal=refusals[0] if refusals else "",
    )


def check_backend(
    backend: BackendUnderTest,
    *,
    seed: int = 0,
    thorough: bool = False,
    only: Sequence[Rule] | None = None,
    waive: Collection[Guarantee] = (),
    progress: Callable[[], None] | None = None,
) -> ReportCard:
    """Run the conformance rules against a backend.

    Args:
        backend: The backend to test.
        seed: The seed for the rules' random choices.
        thorough: Check every simulated power failure instead of a sample. This takes minutes.
        only: The rules to run. The others are reported as not verified. By default all rules run.
        waive: The guarantees that may remain unverified. Their rules still run, and must not fail.
        progress: Called after each rule that runs.

    Returns:
        The report card, with one result per rule.
    """
    description = backend.describe()
    results: list[RuleResult] = []
    hang = ""
    for each in rules():
        reason = hang if only is None or each in only else NOT_SELECTED
        if reason:
            skipped = RuleOutcome.NOT_VERIFIED
            results.append(RuleResult(each.id, each.statement, each.guarantee, skipped, reason))
            continue
        result = run_rule(each, backend, seed=seed, thorough=thorough)
        results.append(result)
        # The card has failed already, and each further rule might wait as long.
        if each.guarantee is Guarantee.FUNCTIONAL and result.detail.startswith(_HANGS):
            hang = f"the rule was not run, because the store hung in {each.id}"
        if progress is not None:
            progress()
    claims, waived = claims_of(description), frozenset(map(Guarantee, waive))
    return ReportCard(backend.redacted_template, description.engine, claims, results, waived)
