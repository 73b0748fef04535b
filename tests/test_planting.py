"""The helper that expects planted bugs to be detected."""

import pytest

from tests.planting import detection_test, returns


def total():
    return 2


def check(tmp_path):
    assert tmp_path.is_dir()
    assert total() == 2


async def check_in_group(members):
    await members.start()
    assert total() == 2


test_blocking_check_detects_its_bug = detection_test({"wrong": (check, returns(total, 3))})
test_checks_of_both_kinds_get_their_fixtures = detection_test(
    {"blocking": (check, returns(total, 3)), "asynchronous": (check_in_group, returns(total, 3))}
)


def test_detection_fails_if_the_check_passes(tmp_path, monkeypatch):
    test = detection_test({"harmless": (check, returns(total, 2))})
    with pytest.raises(pytest.fail.Exception, match="DID NOT RAISE"):
        test(bug_name="harmless", monkeypatch=monkeypatch, tmp_path=tmp_path)
