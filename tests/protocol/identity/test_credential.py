"""Issuing, storing and reading credentials."""

import base64
import pickle
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConfigError, Credential, GroupKey
from mosaik._util.secret_file import CREDENTIAL_MARK, holds_credential, write_new_file
from mosaik.protocol.identity.key import read_key_or_credential
from tests.replica.bonds.dated_tickets import DatedValidator

KEY = GroupKey.from_secret("a group key that issues")


def test_credential_survives_a_file_text_and_a_pickle(tmp_path: Path) -> None:
    issued = KEY.issue("web", role="write", expires_in=timedelta(days=90), prefixes=["é/"])
    issued.write_file(tmp_path / "web.key")
    read = Credential.from_file(tmp_path / "web.key")
    assert (read.name, read.role, read.prefixes) == ("web", "write", ("é/",))
    assert read.expires is not None
    assert (read.expires - datetime.now(UTC)).days == 89
    assert pickle.loads(pickle.dumps(read)).reveal() == read.reveal() == issued.reveal()


def test_credential_holds_no_group_key_and_is_refused_as_one(tmp_path: Path) -> None:
    credential = KEY.issue("ops", role="operator")
    raw = base64.urlsafe_b64decode(credential.reveal().removeprefix(CREDENTIAL_MARK))
    assert bytes.fromhex(KEY.reveal()) not in raw
    assert KEY.member_key().reveal() not in raw
    credential.write_file(tmp_path / "ops.key")
    with pytest.raises(ConfigError, match="needs the group key"):
        GroupKey.from_file(tmp_path / "ops.key")
    with pytest.raises(ConfigError, match="needs the group key"):
        GroupKey.from_secret(credential.reveal())


def test_truncated_credential_is_refused_without_quoting_it() -> None:
    credential = KEY.issue("web", role="read")
    text = credential.reveal()
    for length in range(len(text.rstrip("=")) - 1):
        with pytest.raises(ConfigError, match="incomplete") as raised:
            Credential.from_secret(text[:length])
        assert raised.value.__context__ is None
    assert (
        repr(credential) == f"Credential(name='web', role='read', issuer={KEY.fingerprint.short})"
    )


def test_key_from_a_validator_cannot_issue_in_any_form() -> None:
    key = GroupKey.from_validator(DatedValidator())
    for copy in (key, GroupKey.from_secret(key.reveal()), key.derive("a"), key.keys[0]):
        with pytest.raises(ConfigError, match="may be public"):
            copy.issue("web", role="read")
    assert key.successor().issue("web", role="read").name == "web"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"name": ""}, "name must have"),
        ({"name": "web\n"}, "name must have"),
        ({"name": "w" * 65}, "name must have"),
        ({"role": "admin"}, "role must be one of"),
        ({"expires_in": 0}, "expires_in"),
        ({"prefixes": "jobs/"}, "takes a list"),
        ({"prefixes": []}, "takes a list"),
        ({"prefixes": ["a/", ""]}, "takes a list"),
        ({"prefixes": [b"a/"]}, "takes a list"),
        ({"prefixes": ["", "a"], "partial_prefixes": True}, "takes a list"),
        ({"prefixes": ["a/", "tenant1"]}, "also covers 'tenant10/'.*partial_prefixes=True"),
        ({"prefixes": ["jobs/é"]}, "ends within a word"),
        ({"prefixes": ["cafe\u0301"]}, "ends within a word"),
        ({"prefixes": ["a" * 3000]}, "too long"),
        ({"role": "operator", "prefixes": ["a/"]}, "takes no prefixes"),
    ],
)
def test_issue_refuses_an_invalid_argument(arguments: dict[str, Any], message: str) -> None:
    defaults: dict[str, Any] = {"name": "web", "role": "write"}
    with pytest.raises(ConfigError, match=message):
        KEY.issue(**(defaults | arguments))


def test_prefix_ends_with_any_separator_or_by_choice_within_a_word():
    separated = ("a/", "a:", "a.", "a-", "a_")
    assert KEY.issue("web", role="read", prefixes=iter(separated)).prefixes == separated
    partial = KEY.issue("web", role="read", prefixes=["a"], partial_prefixes=True)
    assert Credential.from_secret(partial.reveal()).prefixes == ("a",)


def test_credential_of_a_later_format_is_refused_by_number_and_is_no_group_key(
    tmp_path: Path,
) -> None:
    text = KEY.issue("web", role="read").reveal().replace("-1.", "-2.", 1)
    write_new_file(path := tmp_path / "web.key", "credential", text.encode())
    with pytest.raises(ConfigError, match="holds a client's credential"):
        GroupKey.from_secret(text)
    assert holds_credential(path)
    with pytest.raises(ConfigError, match=r"has format 2.*upgrade mosaik"):
        read_key_or_credential(path, allow_group_access=False)
