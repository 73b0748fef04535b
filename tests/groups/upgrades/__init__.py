"""Tests of machine versions and rolling upgrades."""
