"""The report of a failed `check_machine`, and the code in it."""

from typing import Any

import pytest

from mosaik.testing import check_machine


def report_of(factory: Any, **options: Any) -> str:
    with pytest.raises(AssertionError) as caught:
        check_machine(factory, **options)
    return str(caught.value)


def code_in(report: str) -> str:
    return report.partition("To reproduce it:")[2]
