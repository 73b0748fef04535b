"""Drives a `KeyValue` machine without a group."""

from typing import Any

import pytest

from mosaik import Cursor
from mosaik.machines import ApplyContext, KeyValue
from mosaik.machines.key_value import KeyValueRejected, Range, key_from_bytes


def apply(machine: KeyValue, command: Any, index: int = 1) -> Any:
    return machine.apply(command, ApplyContext(Cursor(1, index), 0, b""))


def query(machine: KeyValue, request: Any) -> Any:
    return machine.query(request)


KEYS = [key_from_bytes(each) for each in (b"\0", b"a", b"a\0", b"b", b"\x80", b"\xc3\xa9", b"\xff")]


def refusal(machine: KeyValue, command: Any) -> str:
    """Return the reason for which a command is rejected, and check that it changed nothing."""
    before = list(machine.snapshot())
    with pytest.raises(KeyValueRejected) as caught:
        (query if isinstance(command, Range) else apply)(machine, command)
    assert list(machine.snapshot()) == before
    return caught.value.reason


def restored(machine: KeyValue) -> KeyValue:
    replica = KeyValue()
    replica.restore(machine.snapshot())
    return replica
