"""The report card's verdicts, given rule outcomes and the backend's claims."""

import pytest
from msgspec.structs import replace

from mosaik.testing.storage import (
    BackendUnderTest,
    Guarantee,
    NotVerifiable,
    ReportCard,
    Rule,
    RuleContext,
    RuleOutcome,
    RuleResult,
    StorageConformance,
    conformance,
    run_rule,
)
from mosaik.testing.storage.report_card import GuaranteeVerdict

PASSED, FAILED = RuleOutcome.PASSED, RuleOutcome.FAILED
UNVERIFIED, INAPPLICABLE = RuleOutcome.NOT_VERIFIED, RuleOutcome.NOT_APPLICABLE


def card(
    guarantee: Guarantee, *outcomes: RuleOutcome, claims: frozenset[Guarantee] = frozenset()
) -> ReportCard:
    results = [
        RuleResult(f"LOG-{at:02}", "A statement.", guarantee, each)
        for at, each in enumerate(outcomes)
    ]
    results.append(RuleResult("LOG-99", "A statement.", Guarantee.FUNCTIONAL, PASSED))
    return ReportCard("memory", "memory", claims, results)


@pytest.mark.parametrize(
    ("outcomes", "claimed", "unclaimed"),
    [
        ((PASSED, PASSED), GuaranteeVerdict.VERIFIED, GuaranteeVerdict.CLAIM_MISSING),
        ((PASSED, INAPPLICABLE), GuaranteeVerdict.VERIFIED, GuaranteeVerdict.CLAIM_MISSING),
        ((PASSED, FAILED), GuaranteeVerdict.FAILED, GuaranteeVerdict.NOT_CLAIMED),
        ((UNVERIFIED, FAILED), GuaranteeVerdict.FAILED, GuaranteeVerdict.NOT_CLAIMED),
        ((PASSED, UNVERIFIED), GuaranteeVerdict.NOT_VERIFIED, GuaranteeVerdict.NOT_VERIFIED),
        ((INAPPLICABLE,), GuaranteeVerdict.NOT_VERIFIED, GuaranteeVerdict.NOT_VERIFIED),
        ((), GuaranteeVerdict.NOT_VERIFIED, GuaranteeVerdict.NOT_VERIFIED),
    ],
)
def test_verdict_follows_from_outcomes_and_claim(
    outcomes: tuple[RuleOutcome, ...], claimed: GuaranteeVerdict, unclaimed: GuaranteeVerdict
) -> None:
    guarantee = Guarantee.KILL_SAFE
    assert card(guarantee, *outcomes, claims=frozenset({guarantee})).verdicts[guarantee] is claimed
    assert card(guarantee, *outcomes).verdicts[guarantee] is unclaimed


def test_functional_guarantee_needs_no_claim() -> None:
    assert (
        card(Guarantee.FUNCTIONAL, PASSED).verdicts[Guarantee.FUNCTIONAL]
        is GuaranteeVerdict.VERIFIED
    )
    assert not card(Guarantee.FUNCTIONAL, FAILED).passed


@pytest.mark.parametrize(
    ("outcome", "claimed", "passes"),
    [
        (PASSED, True, True),
        (PASSED, False, True),
        (FAILED, True, False),
        (FAILED, False, True),
        (UNVERIFIED, True, False),
        (UNVERIFIED, False, True),
        (INAPPLICABLE, True, False),
    ],
)
def test_card_passes_when_every_claim_is_verified(
    outcome: RuleOutcome, claimed: bool, passes: bool
) -> None:
    guarantee = Guarantee.POWER_SAFE
    claims = frozenset({guarantee} if claimed else ())
    assert card(guarantee, outcome, claims=claims).passed is passes


@pytest.mark.parametrize(("outcome", "passes"), [(UNVERIFIED, True), (FAILED, False)])
def test_waiver_excuses_only_an_unverified_rule(outcome: RuleOutcome, passes: bool) -> None:
    power = frozenset({Guarantee.POWER_SAFE})
    claimed = card(Guarantee.POWER_SAFE, outcome, claims=power)
    assert replace(claimed, waived=power).passed is passes
    assert not replace(claimed, waived=frozenset({Guarantee.KILL_SAFE})).passed


@pytest.mark.parametrize("outcome", [PASSED, FAILED, UNVERIFIED])
def test_creation_safety_never_fails_the_card(outcome: RuleOutcome) -> None:
    assert card(Guarantee.CREATION_SAFE, outcome).passed


def test_sync_failure_safety_is_not_a_missing_claim_without_power_safety() -> None:
    guarantee = Guarantee.SYNC_FAILURE_SAFE
    assert card(guarantee, PASSED).verdicts[guarantee] is GuaranteeVerdict.NOT_CLAIMED
    with_power = card(guarantee, PASSED, claims=frozenset({Guarantee.POWER_SAFE}))
    assert with_power.verdicts[guarantee] is GuaranteeVerdict.CLAIM_MISSING


class Memory(StorageConformance):
    backend = BackendUnderTest("memory://")


def test_conformance_class_fails_on_unverified_rule_unless_waived() -> None:
    class Waiving(Memory):
        waive = (Guarantee.POWER_SAFE,)

    def check(_: RuleContext) -> None:
        raise NotVerifiable("no tracer")

    rule = Rule("POWER-99", "A statement.", Guarantee.POWER_SAFE, check)
    with pytest.raises(BaseException, match=r"add Guarantee.POWER_SAFE to Memory.waive") as caught:
        Memory().test_rule(rule)
    assert caught.type is AssertionError
    with pytest.raises(pytest.skip.Exception, match="no tracer"):
        Waiving().test_rule(rule)


def test_error_that_is_not_an_exception_fails_the_rule() -> None:
    class DriverError(BaseException):
        pass

    def check(_: RuleContext) -> None:
        raise DriverError("disk error")

    result = run_rule(Rule("LOG-99", "A statement.", Guarantee.FUNCTIONAL, check), Memory.backend)
    line = f"{__file__}:{check.__code__.co_firstlineno + 1}"
    assert result.outcome is FAILED
    assert result.detail == f"DriverError: disk error\n  at {line} in check"


@pytest.mark.parametrize(
    ("outcome", "fails"), [(PASSED, True), (FAILED, False), (UNVERIFIED, False)]
)
def test_conformance_class_reports_missing_claim_as_expected_failure(
    outcome: RuleOutcome, fails: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fake_run_rule(rule: Rule, _: BackendUnderTest) -> RuleResult:
        return RuleResult(rule.id, rule.statement, rule.guarantee, outcome)

    monkeypatch.setattr(conformance, "run_rule", fake_run_rule)
    if fails:
        with pytest.raises(
            pytest.xfail.Exception, match="passes every power-safe rule; declare that capability"
        ):
            Memory().test_unclaimed_guarantee_is_not_met(Guarantee.POWER_SAFE)
    else:
        monkeypatch.setattr(pytest, "xfail", pytest.fail)
        Memory().test_unclaimed_guarantee_is_not_met(Guarantee.POWER_SAFE)


@pytest.mark.parametrize(
    ("template", "redacted"),
    [
        ("sqlite://{dir}/store.db", "sqlite://{dir}/store.db"),
        ("postgresql://u:p@h/db?store={name}", "postgresql://***@h/db?store={name}"),
        ("postgresql://u:p@:w@h:1/db", "postgresql://***@h:1/db"),
        ("postgresql://u@h:5432/a:b@c", "postgresql://***@c"),
    ],
)
def test_backend_template_hides_password(template: str, redacted: str) -> None:
    assert BackendUnderTest(template).redacted_template == redacted
    assert redacted in repr(BackendUnderTest(template))
