"""The surviving mutations that are known to be harmless, from `harmless.txt`."""

from pathlib import Path


def recorded_reasons() -> dict[str, str]:
    """Return the reason for each name of a mutation."""
    text = Path(__file__).with_suffix(".txt").read_text("utf-8")
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    return {name: reason.strip() for name, reason in zip(lines[::2], lines[1::2], strict=True)}
