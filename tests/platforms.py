"""Markers that skip a test where the operating system lacks what it needs."""

import sys

import pytest


def needs_linux(feature: str) -> pytest.MarkDecorator:
    """Skip on macOS and Windows, as in ``@needs_linux("strace")``."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"needs Linux: {feature}")


def needs_posix(feature: str) -> pytest.MarkDecorator:
    """Skip on Windows, as in ``@needs_posix("fork")``."""
    return pytest.mark.skipif(sys.platform == "win32", reason=f"needs Linux or macOS: {feature}")
