"""What tests need to find compressed data within any file."""

from typing import Final

#: The first bytes of every Zstandard frame (RFC 8878, section 3.1.1).
ZSTD_MAGIC: Final = (0xFD2FB528).to_bytes(4, "little")
