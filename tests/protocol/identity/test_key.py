"""The group key: its sources, its secrecy and its proofs."""

import copy
import pickle
from pathlib import Path
from typing import Any

import pytest
from blake3 import blake3

import mosaik
from mosaik.errors import ConfigError
from mosaik.groups import GroupKey
from mosaik.primitives.ids import PeerId
from tests.platforms import needs_posix


def test_reveal_and_from_secret_are_inverse() -> None:
    key = GroupKey.generate()
    restored = GroupKey.from_secret(key.reveal())
    assert restored == key
    assert hash(restored) == hash(key)
    assert restored.fingerprint == key.fingerprint
    assert GroupKey.generate() != key


def test_key_is_hidden_in_repr_and_survives_pickle() -> None:
    key = GroupKey.generate()
    secret = key.reveal()
    for text in (repr(key), str(key), f"{key}", f"{key!r}", repr([key]), repr({"key": key})):
        assert secret not in text
        assert secret[:8] not in text
    assert key.fingerprint.hex() != secret
    assert pickle.loads(pickle.dumps(key)).reveal() == secret
    assert copy.copy(key) == copy.deepcopy(key) == key


@pytest.mark.slow
def test_from_secret_and_from_passphrase_derive_different_keys() -> None:
    word = "correct horse"
    assert GroupKey.from_secret(word) == GroupKey.from_secret(word.encode())
    slow = GroupKey.from_passphrase(word)
    assert slow != GroupKey.from_secret(word)
    assert slow == GroupKey.from_passphrase(word)
    assert slow != GroupKey.from_passphrase(word, salt="another group")


@pytest.mark.parametrize("make", [GroupKey.from_secret, GroupKey.from_passphrase])
def test_empty_or_zero_secret_is_refused(make: Any) -> None:
    with pytest.raises(ConfigError):
        make("")
    with pytest.raises(ConfigError, match="zero"):
        GroupKey.from_secret("00" * 32)


@pytest.mark.parametrize(
    "damage",
    [
        lambda text: text[1:],
        lambda text: f"{text[:20]}a{text[20:]}",
        lambda text: f'"{text}"',
        lambda text: f"'{text}'\r\n",
        lambda text: f'"{text[1:]}',
        lambda text: f"{text}\\n",
        lambda text: str(text.encode()),
    ],
    ids=["shorter", "longer", "quoted", "from an env file", "both", "escaped", "as bytes"],
)
def test_damaged_key_is_refused_and_the_printed_remedy_keeps_the_key_of_that_text(
    damage: Any,
) -> None:
    first = GroupKey.generate()
    for key in (first, first.successor(), first.successor().keys[0]):
        text = damage(key.reveal())
        with pytest.raises(ConfigError, match="copy the key again") as refusal:
            GroupKey.from_secret(text)
        assert key.reveal()[1:17] not in str(refusal.value)
        remedy = str(refusal.value).rpartition(" ")[2]
        kept = eval(remedy, {"mosaik": mosaik, "text": text})
        assert GroupKey.from_secret(kept) == GroupKey(blake3(text.encode()).digest())


@pytest.mark.parametrize(
    "text", ["correct horse", '"quoted words"', "ab" * 16, "ab" * 31, "ab" * 64, "ab" * 32 + "/1"]
)
def test_other_text_is_hashed_into_a_key(text: str) -> None:
    assert GroupKey.from_secret(text) == GroupKey(blake3(text.encode()).digest())


def test_quoted_credential_is_not_hashed_into_a_key() -> None:
    credential = GroupKey.generate().issue("app", role="read")
    with pytest.raises(ConfigError, match="holds a client's credential"):
        GroupKey.from_secret(f'"{credential.reveal()}"')


def test_from_validator_depends_only_on_signature() -> None:
    class Validator:
        signature = b"rules"

    class Other:
        signature = b"other rules"

    assert GroupKey.from_validator(Validator()) == GroupKey.from_validator(Validator())
    assert GroupKey.from_validator(Validator()) != GroupKey.from_validator(Other())


@needs_posix("file modes")
def test_from_file_refuses_shared_or_malformed_file(tmp_path: Path) -> None:
    key = GroupKey.generate()
    path = tmp_path / "group.key"
    path.touch(0o600)
    path.write_text(key.reveal() + "\n")
    assert GroupKey.from_file(path) == key
    for mode in (0o640, 0o604, 0o660):
        path.chmod(mode)
        with pytest.raises(ConfigError, match=f"chmod 600 {path}"):
            GroupKey.from_file(path)
    path.chmod(0o600)
    for text in ("", "a word", key.reveal()[:40], key.reveal() + "00", key.reveal()[:-1] + "g"):
        path.write_text(text)
        with pytest.raises(ConfigError, match=f"{path} does not hold 64 hex"):
            GroupKey.from_file(path)
    path.write_text("a" * 5000)
    with pytest.raises(ConfigError, match="longer"):
        GroupKey.from_file(path)
    with pytest.raises(ConfigError, match="cannot be read"):
        GroupKey.from_file(tmp_path / "nowhere")


FIELDS: dict[str, Any] = {
    "binding": bytes(32),
    "initiator": PeerId.from_bytes(b"a" * 32),
    "acceptor": PeerId.from_bytes(b"b" * 32),
    "by_initiator": True,
    "network": b"n" * 32,
    "group": b"g" * 32,
}


@pytest.mark.parametrize("field", FIELDS)
def test_proof_depends_on_every_field_and_key(field: str) -> None:
    """A proof is useless on another link, to another peer, or in another role, network or group."""
    key = GroupKey.generate()
    value = FIELDS[field]
    changed = dict(FIELDS)
    changed[field] = not value if isinstance(value, bool) else b"z" + value[1:]
    assert key.proof(**FIELDS) == key.proof(**FIELDS)
    assert key.proof(**changed) != key.proof(**FIELDS)
    assert GroupKey.generate().proof(**FIELDS) != key.proof(**FIELDS)


def test_proof_refuses_field_of_wrong_width() -> None:
    with pytest.raises(ConfigError):
        GroupKey.generate().proof(**dict(FIELDS, binding=b"short"))


def test_successor_keeps_both_keys_through_text_file_and_pickle(tmp_path: Path) -> None:
    first = GroupKey.generate()
    second = first.successor().keys[0]
    key = second.successor()
    key.write_file(tmp_path / "key")
    for restored in (
        GroupKey.from_secret(key.reveal()),
        GroupKey.from_file(tmp_path / "key"),
        pickle.loads(pickle.dumps(key)),
    ):
        assert restored.keys == (key, second)
        assert [(each.lineage, each.generation) for each in restored.keys] == [
            (first.fingerprint, 2),
            (first.fingerprint, 1),
        ]
    assert second.reveal() not in key.keys[0].reveal()
    with pytest.raises(ConfigError, match="in progress"):
        key.successor()


def test_two_keys_that_are_not_successive_are_refused() -> None:
    new, old = GroupKey.generate().successor().keys
    for first, second in ((old, new), (new, GroupKey.generate())):
        with pytest.raises(ConfigError, match="must be the successor"):
            GroupKey.from_secret(f"{first.reveal()}\n{second.reveal()}")


def test_derived_key_rotates_with_its_parent() -> None:
    old = GroupKey.generate()
    derived = old.successor().derive("a")
    assert derived.keys[1] == old.derive("a") != derived
    assert derived.lineage == old.derive("a").lineage != old.derive("b").lineage
