"""Fixtures that several modules of group tests share."""

from __future__ import annotations

import pytest

from mosaik.groups import founding


@pytest.fixture
def short_claim_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a node bootstrap soon although unreachable peers list its group."""
    monkeypatch.setattr(founding, "CLAIM_TIMEOUT", 0.1)
