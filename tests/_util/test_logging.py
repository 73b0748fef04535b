"""The rate-limited log counts the warnings that it suppresses."""

from __future__ import annotations

import logging
from unittest.mock import Mock

import pytest

from mosaik._util import logging as limited


@pytest.mark.parametrize(
    ("count", "text"), [(1, "1 similar message was"), (2, "2 similar messages were")]
)
def test_warning_after_interval_counts_suppressed_ones(
    count: int, text: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        limited, "time", Mock(monotonic=Mock(side_effect=[0.0] * (count + 1) + [2.0]))
    )
    log = limited.RateLimitedLog(logging.getLogger(__name__))
    for _ in range(count + 2):
        log.warning("refused")
    assert caplog.messages == ["refused", f"refused ({text} suppressed)"]
