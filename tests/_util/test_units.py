"""Sizes and durations as people write them."""

import click
import pytest

from mosaik._util.units import Seconds, Size
from mosaik.cli.options import Duration


def test_size_parses_units():
    sizes = {"0": 0, "1e6": 10**6, "1KiB": 1024, "1.5 MiB": 3 << 19, "2gb": 2 * 10**9}
    sizes |= {"4.35GB": 4_350_000_000, str(2**63 - 1): 2**63 - 1}
    assert {text: Size.parse(text) for text in sizes} == sizes


@pytest.mark.parametrize("text", ["", "-1", "1.5", "1.5.2", "1,5GB", "GiB", "64M", "9" * 31])
def test_size_refuses_malformed_text(text):
    with pytest.raises(ValueError, match="is not a size"):
        Size.parse(text)


def test_duration_parses_units():
    durations = {".5": 0.5, "1e-3": 0.001, "9ms": 0.009, "5 s": 5, "15m": 900, "2min": 120}
    durations |= {"1.1h": 3960, "30d": 2_592_000}
    assert {text: Seconds.parse(text) for text in durations} == durations


@pytest.mark.parametrize("text", ["", "-1", "nan", "inf", "1,5s", "3M", "1h30m", "1e999"])
def test_duration_refuses_malformed_text(text):
    with pytest.raises(ValueError, match="is not a length of time"):
        Seconds.parse(text)


def test_option_takes_a_unit_and_keeps_its_limits():
    assert [Duration(1, 120)(each) for each in ("2min", "1.5", 5.0)] == [120, 1.5, 5]
    for text in "3min", "soon":
        with pytest.raises(click.BadParameter):
            Duration(1, 120)(text)
