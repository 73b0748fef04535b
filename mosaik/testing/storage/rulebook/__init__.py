"""The rules themselves, by what they are about; importing this lists them."""

from __future__ import annotations

from mosaik.testing.storage.rulebook import (
    batch,
    corruption,
    errors,
    fork,
    group,
    hard_state,
    identity,
    kill,
    log,
    model,
    power,
    read,
)

__all__ = [
    "batch",
    "corruption",
    "errors",
    "fork",
    "group",
    "hard_state",
    "identity",
    "kill",
    "log",
    "model",
    "power",
    "read",
]
