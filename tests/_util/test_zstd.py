"""Zstandard is an optional part of Python."""

import compression
import runpy
import sys

import pytest

from mosaik._util import zstd
from mosaik.errors import ConfigError


def test_python_without_zstd_gets_the_remedy(monkeypatch):
    monkeypatch.delattr(compression, "zstd")
    monkeypatch.setitem(sys.modules, "compression.zstd", None)
    with pytest.raises(ConfigError, match="Install the headers of libzstd"):
        runpy.run_path(zstd.__file__)
