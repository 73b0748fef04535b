"""Turns the bytes of a file that a user saved into text.

A byte order mark selects UTF-8 or UTF-16, and is not part of the text. Nothing else is guessed.
"""

from collections.abc import Iterable, Iterator

from mosaik.errors import ConfigError


def iter_text(
    chunks: Iterable[bytes], encoding: str = "utf-8", errors: str = "strict"
) -> Iterator[str]:
    """Yield the text of a file, piece by piece. Line ends stay as they are.

    ``encoding`` is that of a file without a byte order mark, named as on the web, such as ``windows-1252``.
    ``errors`` is as for `bytes.decode`.
    """
    import webencodings

    yield from webencodings.iter_decode(chunks, encoding, errors)[0]


def decode_text(content: bytes, name: object) -> str:
    """Return the text of a small file, or raise a `ConfigError` that calls the file ``name``."""
    try:
        return "".join(iter_text([content]))
    except UnicodeDecodeError:  # It holds the content, which may be a secret.
        pass
    raise ConfigError(f"{name} is not UTF-8 text; save it in that encoding")
