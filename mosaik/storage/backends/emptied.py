"""Recognizing a write-ahead log that another program has emptied, as logrotate's ``copytruncate`` does.

Its length does not tell. The database goes on writing at its old offset, so the next commit makes the file
longer than before, with zeros in place of what was cut.
"""

from pathlib import Path
from typing import Final

#: This many bytes include SQLite's magic number, and the type of RocksDB's first record. Neither is 0.
_HEAD_SIZE: Final = 8


def has_head(path: Path) -> bool | None:
    """Return True if a write-ahead log begins with data, and False if it is empty or begins with zeros.

    Return None if the file cannot be read.
    """
    try:
        with path.open("rb", buffering=0) as file:
            return any(file.read(_HEAD_SIZE))
    except OSError:
        return None
