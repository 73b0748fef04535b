"""The demo behind ``mosaik demo``: replicate data, kill the leader repeatedly, check for data loss."""

from __future__ import annotations

from mosaik.demo.records import DemoRecord as DemoRecord
from mosaik.demo.records import library_records as library_records
from mosaik.demo.records import line_records as line_records
from mosaik.demo.report import DemoReport as DemoReport
from mosaik.demo.run import DemoOptions as DemoOptions
from mosaik.demo.run import run_demo as run_demo
