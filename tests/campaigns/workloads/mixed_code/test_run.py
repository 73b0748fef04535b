"""A short run with mixed code passes, and its model refuses each kind of wrong answer."""

from pathlib import Path

import pytest

from tests.campaigns.runner import run
from tests.campaigns.workloads.mixed_code.machines import Order, Receipt
from tests.campaigns.workloads.mixed_code.model import Model
from tests.campaigns.workloads.mixed_code.workload import MixedCode

ORDERS = {1: Order(1, "a", "return", then="return"), 2: Order(2, "a", "raise")}
PAID = Receipt(5, 1000, 1, "Bank", 100, "first", "", 100)
FAILED = Receipt(6, 1050, 2, "BankWithFee", 10, "second", "first", 103)
FIRED = Receipt(7, 1100, -1, "BankWithTax", 1, "third", "first", 91)
RERUN = PAID._replace(token="other")


@pytest.mark.campaign
async def test_members_with_different_code_match_the_model_after_faults(tmp_path: Path) -> None:
    print(await run(tmp_path, MixedCode(), faults=2, seed=1))


def follow(answers: list[Receipt], events: list[Receipt]) -> Model:
    model = Model()
    for receipt in answers:
        model.on_answer(ORDERS[receipt.number], ORDERS[receipt.number].ending, receipt)
    for receipt in events:
        model.on_event(receipt)
    model.check()
    return model


def test_model_accepts_right_answers_in_any_order() -> None:
    assert follow([FAILED, PAID, PAID], [PAID, FIRED]).accounts == {"a": (91, "third")}


WRONG = {
    "key ran again": ([PAID, RERUN], [PAID, FIRED], "a repeat got"),
    "failure used up its key": ([PAID, FAILED, FAILED], [PAID, FIRED], "a repeat got"),
    "uncommitted run was answered": ([RERUN], [PAID, FIRED], "differs from the answer"),
    "other code changed the past": ([PAID], [PAID, FIRED._replace(balance=85)], "should follow"),
    "failure left a row": (
        [PAID, FAILED],
        [PAID, FIRED._replace(previous_token="second")],
        "should follow",
    ),
    "failure left an event": ([PAID, FAILED], [PAID, FAILED, FIRED], "without a successful"),
    "timer was lost": ([PAID], [PAID], "no event for"),
    "timer fired twice": ([PAID], [PAID, FIRED, FIRED], "a second event"),
    "timer fired early": ([PAID], [PAID, FIRED._replace(time_ms=1099)], "fired before"),
}


@pytest.mark.parametrize("fault", WRONG)
def test_model_refuses_wrong_answers(fault: str) -> None:
    answers, events, message = WRONG[fault]
    with pytest.raises(AssertionError, match=message):
        follow(answers, events)
