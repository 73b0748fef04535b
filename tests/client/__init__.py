"""Tests of `mosaik.Client` and of the members that serve it."""
