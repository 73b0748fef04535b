"""The checker agrees with Porcupine on its recorded histories."""

import os

import pytest

from mosaik.testing.linearizability import Operation, check_linearizable
from tests.testing.linearizability.recorded import data, read_jepsen, read_kv, verdicts
from tests.testing.linearizability.register import Register

VERDICTS = verdicts()


def test_recorded_histories_are_present_when_required() -> None:
    if data() is None:
        assert "shared-data" not in os.environ.get("MOSAIK_REQUIRE", "").split(",")
        pytest.skip("the recorded histories are missing; set MOSAIK_SHARED_DATA to their location")
    assert len(VERDICTS) >= 65
    assert set(VERDICTS.values()) == {True, False}


@pytest.mark.slow_variants
@pytest.mark.parametrize("path", VERDICTS, ids=lambda path: path.name)
def test_checker_matches_recorded_verdict(path: object) -> None:
    (recorded,) = [each for each in VERDICTS if each == path]
    jepsen = recorded.parent.name == "jepsen"
    operations: list[Operation] = (read_jepsen if jepsen else read_kv)(recorded)
    assert len(operations) > 20
    failures = check_linearizable(operations, Register() if jepsen else Register(""))
    assert (not failures) == VERDICTS[recorded], "\n".join(map(str, failures))
