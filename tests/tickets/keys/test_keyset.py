"""Key rotation with `Jwt.key_set`, which leaves the group id unchanged."""

import copy
import logging
import pickle
from typing import Any

import pytest

from mosaik.errors import ConfigError, InvalidTicket
from mosaik.groups import ConsensusConfig, GroupConfig, GroupKey
from mosaik.machines import Counter
from mosaik.tickets import ChangingValidator, Hs256, Jwt
from mosaik.tickets.keys.keyset import KeySet
from tests.tickets.forge import ED, ES, HS, NOW, entry, forged


def group_id(validator: Jwt) -> bytes:
    key = GroupKey.from_validator(validator)
    config = GroupConfig(key, ConsensusConfig(), Counter().signature(), [validator])
    return config.group_id


def accepts(validator: Jwt, key: Any) -> bool:
    try:
        validator.validate(forged(key), entry(), NOW)
    except InvalidTicket:
        return False
    return True


def test_rotation_changes_accepted_keys_but_not_group_id() -> None:
    validator = Jwt.key_set("issuers", HS).allow_issuer("issuer")
    before = (validator.signature, group_id(validator))
    assert accepts(validator, HS)
    assert not accepts(validator, ES)
    validator.replace_keys(HS, ES.verifying_key())
    assert accepts(validator, HS)
    assert accepts(validator, ES)
    validator.replace_keys(ES.verifying_key())
    assert not accepts(validator, HS)
    assert accepts(validator, ES)
    assert (validator.signature, group_id(validator)) == before
    assert group_id(Jwt.key_set("issuers", ED.verifying_key()).allow_issuer("issuer")) == before[1]


def test_key_outside_set_is_part_of_group_id() -> None:
    assert group_id(Jwt.with_key(HS)) != group_id(Jwt.with_key(ES.verifying_key()))
    pinned = Jwt.key_set("a", HS).add_key(ES.verifying_key())
    assert group_id(pinned) != group_id(Jwt.key_set("a", HS))
    pinned.replace_keys(Hs256.random())
    assert accepts(pinned, ES), "rotation does not affect keys outside the set"


def test_rotation_affects_all_validators_sharing_the_set() -> None:
    keys = Jwt.key_set("issuers", HS)
    one = keys.allow_issuer("issuer")
    two = keys.add_key(ED.verifying_key())
    keys.replace_keys(ES.verifying_key())
    assert accepts(one, ES)
    assert accepts(two, ES)
    assert accepts(two, ED)
    assert not accepts(one, HS)
    assert copy.deepcopy(keys) is copy.copy(keys) is keys


def test_watcher_is_called_once_per_rotation() -> None:
    validator = Jwt.key_set("issuers", HS)
    assert isinstance(validator, ChangingValidator)
    calls: list[tuple[bool, bool]] = []

    def changed() -> None:
        calls.append((accepts(validator, HS), accepts(validator, ES)))

    unwatch, unwatch_second = validator.watch(changed), validator.watch(changed)
    validator.replace_keys(ES.verifying_key())
    assert calls == [(False, True)] * 2, "the new keys are in effect during the callback"
    validator.replace_keys(ES.verifying_key(), ES.verifying_key())
    assert len(calls) == 2, "nothing changed"
    unwatch_second()
    unwatch_second()
    validator.replace_keys(HS)
    assert len(calls) == 3
    unwatch()
    validator.replace_keys(ES.verifying_key())
    assert len(calls) == 3


def test_failing_watcher_does_not_block_others(caplog: pytest.LogCaptureFixture) -> None:
    keys = KeySet("issuers", HS)
    calls: list[int] = []

    def broken() -> None:
        raise RuntimeError("bug")

    keys.watch(broken)
    keys.watch(lambda: calls.append(1))
    with caplog.at_level(logging.ERROR):
        keys.replace_keys(ES.verifying_key())
    assert calls == [1]
    assert "RuntimeError" in caplog.text


def test_invalid_rotation_leaves_keys_unchanged() -> None:
    keys = KeySet("issuers", HS)
    wrongs: list[list[Any]] = [[], [ES], [None], [HS, "key"], [Hs256.random() for _ in range(17)]]
    for wrong in wrongs:
        with pytest.raises(ConfigError, match=r"'issuers'|verifying_key\(\)|takes keys"):
            keys.replace_keys(*wrong)
        with pytest.raises(ConfigError):
            KeySet("other", *wrong)
    assert keys.keys == (HS,)
    names: list[Any] = ["", None, 5, "a\nb"]
    for name in names:
        with pytest.raises(ConfigError, match="name"):
            KeySet(name, HS)


def test_replace_keys_requires_a_key_set() -> None:
    with pytest.raises(ConfigError, match="has no key set"):
        Jwt.with_key(HS).replace_keys(HS)


def test_key_set_hides_secrets_and_is_not_pickled() -> None:
    keys = Jwt.key_set("issuers", HS)
    assert repr(keys) == f"Jwt(KeySet('issuers', {HS!r}))"
    assert HS.reveal().hex()[:8] not in repr(keys)
    with pytest.raises(TypeError, match="not pickled"):
        pickle.dumps(keys)
