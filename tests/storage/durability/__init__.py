"""Tests that kill, trace and fork real processes, and fill or fail their disks."""
