"""Workloads on three real processes under faults, alone or together: `python -m tests.campaigns`."""
