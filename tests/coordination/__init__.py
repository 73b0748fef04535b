"""Tests of the handles in `mosaik.coordination`."""
