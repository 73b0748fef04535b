"""Masking the secrets that a plugin's exception quotes, as in "401: invalid token 'abc'".

The exception is changed where it leaves the plugin, because many outputs show it afterwards: log lines,
the causes that the command line prints, and the application's tracebacks.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import quote

from mosaik._system.shortage import with_causes
from mosaik._util.urls import MASK, is_harmless, mask_urls_in
from mosaik.storage.url import StorageURL

#: A shorter value, such as ``1`` or ``false``, would match unrelated text.
_MIN_LENGTH: Final = 6


def secrets_of(url: StorageURL) -> list[str]:
    """Return the strings to mask for a URL, longest first: its password and possibly secret options.

    Each is listed both as it is and percent-encoded.
    """
    options = [value for name, value in url.query.items() if not is_harmless(name, value)]
    values = [each for each in (url.password, *options) if len(each) >= _MIN_LENGTH]
    return sorted({*values, *(quote(each, safe="") for each in values)}, key=len, reverse=True)


def mask_text(text: str, secrets: Sequence[str]) -> str:
    """Return a message with these secrets and all its URLs masked."""
    for secret in secrets:
        text = text.replace(secret, MASK)
    return mask_urls_in(text)


def mask_error(error: BaseException, secrets: Sequence[str]) -> None:
    """Mask the secrets in the ``args`` of an exception and its causes, in place.

    Text that an exception class keeps in other attributes is not masked.
    """
    for each in with_causes(error):
        with suppress(AttributeError):  # It may be frozen.
            each.args = tuple(mask_text(it, secrets) if type(it) is str else it for it in each.args)
