"""Tests of the checks against the data directory."""
