"""Tests of the storage framework."""
