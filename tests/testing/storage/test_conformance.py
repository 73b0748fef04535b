"""The built-in backends pass the conformance kit."""

from importlib.util import find_spec

import pytest

from mosaik.testing.storage import BackendUnderTest, Guarantee, Rule, StorageConformance
from mosaik.testing.storage.report_card import claims_of
from tests.testing.storage.framework_rules import ENGINE_RULES, FRAMEWORK_RULES


class BuiltIn(StorageConformance):
    """Also requires creation safety and complete claims.

    `MOSAIK_REQUIRE` decides whether strace may be missing.
    """

    waive = (Guarantee.POWER_SAFE, Guarantee.SYNC_FAILURE_SAFE)

    def test_rule(self, rule: Rule) -> None:
        try:
            super().test_rule(rule)
        except pytest.xfail.Exception as failure:
            pytest.fail(str(failure))
        except pytest.skip.Exception as skip:
            # Any other reason, such as a trace that the model cannot follow, is a failure.
            if "not verified" in str(skip) and not _lacks_strace_or_files(str(skip)):
                pytest.fail(str(skip))
            assert "may declare" not in str(skip)  # noqa: PT017  # a skip is not required
            raise

    def test_unclaimed_guarantee_is_not_met(self, unclaimed: Guarantee) -> None:
        try:
            super().test_unclaimed_guarantee_is_not_met(unclaimed)
        except pytest.xfail.Exception as failure:
            pytest.fail(str(failure))

    @pytest.mark.parametrize("check", ENGINE_RULES, ids=lambda rule: rule.id)
    def test_framework_rule(self, check: Rule) -> None:
        claims = claims_of(self.backend.describe())
        if check.guarantee is Guarantee.FUNCTIONAL or check.guarantee in claims:
            self.test_rule(check)


def _lacks_strace_or_files(reason: str) -> bool:
    return any(
        text in reason
        for text in ("strace", "processes cannot be traced", "no local files", "needs Linux")
    )


class TestMemory(BuiltIn):
    backend = BackendUnderTest("memory://")

    @pytest.mark.parametrize("check", FRAMEWORK_RULES, ids=lambda rule: rule.id)
    def test_framework_rule(self, check: Rule) -> None:
        super().test_framework_rule(check)


class TestSqlite(BuiltIn):
    backend = BackendUnderTest("sqlite://{dir}/store.db")


class TestLmdb(BuiltIn):
    backend = BackendUnderTest("lmdb://{dir}/store")


class TestRocksdb(BuiltIn):
    __test__ = find_spec("rocksdict") is not None  # Collecting the tests opens a store.
    backend = BackendUnderTest("rocksdb://{dir}/store")
