"""The kit as a pytest class.

A backend's author writes::

    from mosaik.testing.storage import StorageConformance, Subject

    class TestMine(StorageConformance):
        subject = Subject("mine://{dir}/store")

and has a test for every rule, named by its id: ``pytest -k LOG-07``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from mosaik.testing.storage.backend import BackendUnderTest
from mosaik.testing.storage.report_card import RuleOutcome, run_rule
from mosaik.testing.storage.rule import Guarantee, Rule
from mosaik.testing.storage.rulebook import rules

if TYPE_CHECKING:
    import pytest

__all__ = ["StorageConformance"]


class StorageConformance:
    """Every rule of the kit as a test of one backend.

    Rules of marks that the backend does not declare are tried together: one of them has to be broken,
    else the backend keeps by accident what it does not promise.

    Attributes:
        subject: the store.
    """

    backend: ClassVar[BackendUnderTest]

    def pytest_generate_tests(self, metafunc: pytest.Metafunc) -> None:
        """Makes a test of each rule."""
        claims = self.backend.describe().capabilities
        claimed = [m for m in Guarantee if m.capability is None or m.capability in claims]
        if "rule" in metafunc.fixturenames:
            required = [each for each in rules() if each.guarantee in claimed]
            metafunc.parametrize("rule", required, ids=[each.id for each in required])
        if "unclaimed" in metafunc.fixturenames:
            others = [guarantee for guarantee in Guarantee if guarantee not in claimed]
            metafunc.parametrize("unclaimed", others, ids=[guarantee.value for guarantee in others])

    def test_rule(self, rule: Rule) -> None:
        import pytest

        result = run_rule(rule, self.backend)
        if result.outcome in {RuleOutcome.NOT_VERIFIED, RuleOutcome.NOT_APPLICABLE}:
            pytest.skip(f"{rule}: {result.outcome}: {result.detail}")
        assert result.outcome is RuleOutcome.PASSED, f"{rule}\n{result.detail}"

    def test_unclaimed_guarantee_is_not_met(self, unclaimed: Guarantee) -> None:
        outcomes = (run_rule(each, self.backend).outcome for each in rules(unclaimed))
        assert any(
            outcome in {RuleOutcome.FAILED, RuleOutcome.NOT_VERIFIED} for outcome in outcomes
        ), f"every rule of {unclaimed} is kept; declare it"
