"""The rules that a member's session and a client share."""

from types import SimpleNamespace

import pytest

from mosaik.errors import Offline, OutcomeUnknown
from mosaik.protocol.calls.sender_rules import SenderRules


def test_rounds_begin_with_one_command_and_double():
    rules, sizes = SenderRules(), []
    rules.on_outcomes(5)
    assert rules.round_size == 0
    rules.on_deferred()
    for _ in range(4):
        sizes.append(rules.round_size)
        rules.on_outcomes(rules.round_size)
    assert sizes == [1, 2, 4, 8]
    rules.on_deferred()
    assert rules.round_size == 1
    rules.end_rounds()
    assert rules.round_size == 0


def test_command_in_doubt_stays_in_its_session():
    commands = SimpleNamespace(is_in_doubt=False)
    assert SenderRules.may_renumber(commands)
    SenderRules.on_unknown_outcome(commands)
    assert not SenderRules.may_renumber(commands)


@pytest.mark.parametrize(("timeout", "wait"), [(10.0, 0.25), (0.25, 0.125)])
def test_command_waits_behind_a_held_one_for_a_moment_or_half_its_timeout(timeout, wait):
    commands = SimpleNamespace(started=8.0, timeout=timeout)
    assert not SenderRules.has_waited_enough(commands, 8.0 + wait - 0.001)
    assert SenderRules.has_waited_enough(commands, 8.0 + wait)


@pytest.mark.parametrize(("is_in_doubt", "kind"), [(False, Offline), (True, OutcomeUnknown)])
def test_failure_says_whether_the_commands_may_have_been_applied(is_in_doubt, kind):
    error = SenderRules.failure("no leader", ["pay"], is_in_doubt=is_in_doubt)
    assert type(error) is kind
    assert list(error.commands) == ["pay"]
    assert "no leader" in str(error)
