"""Tests of durability under crashes, failed syncs, slow syncs and full disks."""
