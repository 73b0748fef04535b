"""Tests of the migration of stores from earlier formats."""
