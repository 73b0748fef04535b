"""Fixtures that several modules of group tests share."""

from __future__ import annotations

import pytest

from mosaik.groups.runtime import bootstrap_guard


@pytest.fixture
def short_claim_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a node bootstrap soon although unreachable peers list its group."""
    monkeypatch.setattr(bootstrap_guard, "CLAIM_TIMEOUT", 0.1)
