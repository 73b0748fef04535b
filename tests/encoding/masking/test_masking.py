"""The walk that masks a value, and errors without their input."""

import traceback
from dataclasses import dataclass
from typing import Any

import pytest
from pydantic import BaseModel, Field, SecretStr, ValidationError

from mosaik import Unknown
from mosaik.encoding.masking import MASK, declared, masked, masked_error


@dataclass
class Link:
    token: SecretStr
    next: Any = None


class User(BaseModel):
    name: str
    digest: str = Field(default="", exclude=True)


TEXT: Any = "hunter2"


def test_value_without_secrets_is_not_copied() -> None:
    value = {"a": [(1, "@secret:no label in a live value")]}
    assert masked(value, declared()) is value


def test_masking_leaves_the_original_unchanged() -> None:
    value = [Link(TEXT), User(name="ann", digest="d")]
    link, user = masked(value, declared())
    assert (link.token, dict(user)) == (MASK, {"name": "ann"})
    assert value == [Link(TEXT), User(name="ann", digest="d")]


def test_cycle_leads_to_the_masked_copy() -> None:
    link = Link(TEXT)
    link.next = ([link],)
    shown = masked(link, declared())
    assert shown.next[0][0].next[0][0].token == MASK
    assert TEXT not in repr(shown)


def test_value_that_is_too_deep_to_walk_is_masked_whole() -> None:
    value: Any = Link(TEXT)
    for _ in range(2000):
        value = [value]
    assert masked(value, declared()) == MASK


def test_union_with_a_secret_shows_only_what_is_no_text() -> None:
    assert masked([TEXT, 7, None], declared(list[SecretStr | int | None])) == [MASK, 7, None]


def test_instance_of_a_class_that_the_code_lacks_is_masked() -> None:
    shown = masked([Unknown("Admin", {"digest": TEXT}), Unknown("Color", "red")], declared())
    assert [each.value for each in shown] == [MASK, "red"]


def test_logged_error_keeps_its_chain_and_loses_the_input() -> None:
    with pytest.raises(ValidationError) as raised:
        User.model_validate({"name": [TEXT]})
    error = ExceptionGroup("several", [raised.value])
    shown = "".join(traceback.format_exception(masked_error(error)))
    assert "ValidationError: name: Input should be a valid string" in shown
    assert "model_validate" in shown
    assert "hunter2" not in shown
    assert masked_error(other := KeyError(1)) is other
