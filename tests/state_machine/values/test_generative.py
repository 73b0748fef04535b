"""The generative test of declared state."""

from collections import Counter
from typing import Final

import pytest

from tests.state_machine.values.generative import check_example

EXAMPLES: Final = 100


@pytest.mark.slow
def test_commands_on_rows_agree_with_plain_calls_on_real_objects() -> None:
    counts = sum(map(check_example, range(EXAMPLES)), Counter[str]())
    assert counts["results with shared objects"] > EXAMPLES // 2
