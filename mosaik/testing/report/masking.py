"""Masking the secrets of the nodes' settings, which a store or a machine may have printed."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from mosaik.errors import ConfigError
from mosaik.storage.adapter.masking import mask_text, secrets_of
from mosaik.storage.url import StorageURL

type Mask = Callable[[str], str]


def mask_for(*settings: Mapping[str, Any]) -> Mask:
    """Return a function that masks all URLs, and the secrets of these nodes' URLs and options."""
    secrets = {secret for each in settings for secret in _secrets_in(each)}
    return partial(mask_text, secrets=sorted(secrets, key=len, reverse=True))


def _secrets_in(section: Mapping[str, Any]) -> Iterator[str]:
    for name, value in section.items():
        if isinstance(value, str) and "://" in value:
            with suppress(ConfigError):  # A malformed URL is still masked as a whole.
                yield from secrets_of(StorageURL.parse(value))
        elif isinstance(value, Mapping):
            table = cast("Mapping[str, Any]", value)
            yield from _secrets_in(table)
            if name == "options":
                query = {option: str(each) for option, each in table.items()}
                yield from secrets_of(StorageURL(scheme="options", query=query))
