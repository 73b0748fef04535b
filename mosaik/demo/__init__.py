"""The demo behind ``mosaik demo``: replicate data, kill the leader repeatedly, check for data loss."""

from __future__ import annotations

from mosaik.demo.records import DemoRecord, library_records, line_records
from mosaik.demo.report import DemoReport
from mosaik.demo.run import DemoOptions, run_demo

__all__ = ["DemoOptions", "DemoRecord", "DemoReport", "library_records", "line_records", "run_demo"]
