"""The loggers escape untrusted text, and the rate-limited log counts the warnings that it suppresses."""

import logging
from pathlib import Path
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


FORGED = "2031-01-01 ERROR mosaik.groups: forged"
BREAKS = ["\n", "\r", "\x85", "\u2028", "\x1b[1G"]


def forged_lines(text: str) -> list[str]:
    assert "forged" in text
    return [line for line in text.splitlines() if line.startswith(FORGED) or not line.isprintable()]


@pytest.mark.parametrize("line_break", BREAKS)
def test_no_part_of_a_record_starts_a_line(
    line_break: str, caplog: pytest.LogCaptureFixture
) -> None:
    log, sent = limited.get_logger("mosaik.test"), f"text{line_break}{FORGED}"
    error = ValueError(sent)
    error.add_note(sent)
    error.__cause__ = ExceptionGroup(sent, [OSError(sent)])
    log.warning(sent)
    log.warning("%s of %s", error, Path(sent))
    log.warning("%(name)s", {"name": sent})
    log.warning("%s%s", sent, limited.Lines(sent))
    log.warning("failed", exc_info=error)
    assert forged_lines(caplog.text) == []


def test_harmless_record_keeps_its_arguments_and_traceback(
    caplog: pytest.LogCaptureFixture,
) -> None:
    try:
        try:
            raise KeyError("grün")
        except KeyError as cause:
            raise ValueError("bad") from cause
    except ValueError:
        limited.get_logger("mosaik.test").exception("%s failed", "job")
    (record,) = caplog.records
    assert record.exc_info is not None
    assert record.args == ("job",)
    assert record.exc_text == logging.Formatter().formatException(record.exc_info)
