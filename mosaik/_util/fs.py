"""Directories whose entries survive power loss: a file is only there if the name that leads to it is.

Bytes that are on the disk for certain, whoever wrote them.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

__all__ = ["make_directory", "sync_directory", "rewrite_and_sync"]


def make_directory(path: Path) -> None:
    """Makes a directory and those above it that are missing, for their owner alone, durably."""
    missing = [each for each in (path, *path.parents) if not each.exists()]
    for each in reversed(missing):
        each.mkdir(mode=0o700, exist_ok=True)
        sync_directory(each.parent)
    path.mkdir(exist_ok=True)  # which raises if a file has the name


def sync_directory(path: Path) -> None:
    """Makes the names in a directory durable, which syncing the files themselves does not."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def rewrite_and_sync(path: Path, end: int = sys.maxsize) -> None:
    """Writes a file's bytes over themselves, and syncs them; nothing if there is no such file.

    After a sync that failed the kernel takes pages for written that are not, and no sync writes those.

    Args:
        end: only those before this one.
    """
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return
    try:
        at = 0
        while block := os.pread(descriptor, min(1 << 20, end - at), at):
            at += os.pwrite(descriptor, block, at)
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
