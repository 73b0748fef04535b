"""Single Zstandard frames, as snapshots, backups and pages of results store them."""

from mosaik.errors import CodecError, ConfigError

try:
    from compression import zstd
except ImportError as error:
    raise ConfigError(
        "this Python was built without the module compression.zstd, which mosaik needs for snapshots "
        "and results. Install the headers of libzstd (libzstd-dev or libzstd-devel) and build Python "
        "again, or use a build that has the module"
    ) from error


def compress(plain: bytes, *, with_checksum: bool = False) -> bytes:
    """Return one frame that states its uncompressed size. Speed matters more than size, so the level is 1."""
    parameter = zstd.CompressionParameter
    options: dict[int, int] = {
        parameter.compression_level: 1,
        parameter.checksum_flag: int(with_checksum),
    }
    return zstd.compress(plain, options=options)


def decompress(frame: bytes | memoryview, limit: int) -> bytes:
    """Return the content of exactly one frame, which must state a size of 1 to ``limit`` bytes.

    Raise `CodecError` for anything else.
    """
    try:
        size = zstd.get_frame_info(frame).decompressed_size or 0
        if not 0 < size <= limit:
            raise CodecError("a frame states an invalid size")
        decompressor = zstd.ZstdDecompressor()
        plain = decompressor.decompress(frame, max_length=size + 1)
    except zstd.ZstdError as error:
        raise CodecError(str(error)) from error
    if not decompressor.eof or decompressor.unused_data:
        raise CodecError("a frame is truncated, or is followed by other data")
    return plain
