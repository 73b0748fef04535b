"""The conformance kit as a pytest base class."""

from collections.abc import Collection
from typing import TYPE_CHECKING, ClassVar

from mosaik.testing.storage.backend import BackendUnderTest
from mosaik.testing.storage.registry import Guarantee, Rule
from mosaik.testing.storage.report_card import RuleOutcome, claimable, claims_of, run_rule
from mosaik.testing.storage.rulebook import rules

if TYPE_CHECKING:
    import pytest


class StorageConformance:
    """A pytest base class with one test per conformance rule.

    ```python
    from mosaik.testing.storage import BackendUnderTest, StorageConformance

    class TestMine(StorageConformance):
        backend = BackendUnderTest("mine://{dir}/store")
    ```

    Tests are named after the rule ids, so `pytest -k LOG-07` runs one rule. Rules that are not
    applicable are skipped. A rule that cannot be verified, for example without strace, fails unless
    its guarantee is in `waive`. A store that does not survive a power failure during its creation gets an
    expected failure.

    The rules of a guarantee that the backend does not claim run as a single test. If all of them
    pass, that test is an expected failure, which says that the backend may declare the capability.

    Attributes:
        backend: The backend to test.
        waive: The guarantees that may remain unverified. Their rules still run, and must not fail.
    """

    backend: ClassVar[BackendUnderTest]
    waive: ClassVar[Collection[Guarantee]] = ()

    def pytest_generate_tests(self, metafunc: "pytest.Metafunc") -> None:
        """Parametrize the tests by rule and by unclaimed guarantee. pytest calls this hook."""
        claims = claims_of(self.backend.describe())
        claimed = [m for m in Guarantee if m.capability is None or m in claims]
        if "rule" in metafunc.fixturenames:
            required = [each for each in rules() if each.guarantee in claimed]
            metafunc.parametrize("rule", required, ids=[each.id for each in required])
        if "unclaimed" in metafunc.fixturenames:
            others = claimable(claims)
            metafunc.parametrize("unclaimed", others, ids=[guarantee.value for guarantee in others])

    def test_rule(self, rule: Rule) -> None:
        """Check one rule of a required or claimed guarantee."""
        import pytest

        result = run_rule(rule, self.backend)
        optional = rule.guarantee is Guarantee.CREATION_SAFE
        if result.outcome is RuleOutcome.NOT_VERIFIED:
            assert optional or rule.guarantee in self.waive, (
                f"{rule}\nnot verified: {result.detail}\n"
                f"To accept that, add Guarantee.{rule.guarantee.name} to {type(self).__name__}.waive."
            )
        if result.outcome in {RuleOutcome.NOT_VERIFIED, RuleOutcome.NOT_APPLICABLE}:
            pytest.skip(f"{rule}: {result.outcome}: {result.detail}")
        if optional and result.outcome is RuleOutcome.FAILED:
            pytest.xfail(f"{rule}\n{result.detail}")
        assert result.outcome is RuleOutcome.PASSED, f"{rule}\n{result.detail}"

    def test_unclaimed_guarantee_is_not_met(self, unclaimed: Guarantee) -> None:
        """Report a guarantee that the backend meets but does not claim."""
        import pytest

        outcomes = (run_rule(each, self.backend).outcome for each in rules(unclaimed))
        if {RuleOutcome.FAILED, RuleOutcome.NOT_VERIFIED}.isdisjoint(outcomes):
            pytest.xfail(f"the backend passes every {unclaimed} rule; declare that capability")
