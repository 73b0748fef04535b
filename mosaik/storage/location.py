"""A store's location: its URL without credentials, which the data directory records for later comparison.

Theory of operation
-------------------
A URL has three forms, and each has one use:

- The full URL opens the store. It is never shown or written.
- The masked URL (`mask_url`) is shown. Different stores may have the same one, so it is never compared,
  and `require_unmasked` keeps it from being opened.
- The *location* (`location_of`) is recorded, and compared by `same_location`. It has no user information and
  no option whose name suggests a secret, so a new password or token does not change it. Harmless options
  stay. Any other option may select the store or be a secret, so a digest stands for its value. A weak
  secret could be guessed from its digest, so outputs show a location only through `shown_location`.

A location is a hint, and no proof. Two locations lead to one store through an alias or a proxy, and one
leads to two stores if the credentials select between them. Only the store id in a log identifies it; see
`mosaik.storage.data_dir.store_check`.

0.13 recorded the user, and values in place of digests. `location_of` turns such a record into today's. To
0.13, a location with a digest is that of a store that has moved, which it accepts by the store id.
"""

import os
import re
from contextlib import suppress
from hashlib import blake2s
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from mosaik._system.paths import from_url_path, to_url_path
from mosaik._util.urls import (
    HARMLESS_OPTIONS,
    MASK,
    TUNING_OPTIONS,
    is_harmless,
    mask_url,
    plain_name,
)
from mosaik.errors import ConfigError
from mosaik.storage.url import StorageURL

_SECRET_NAME: Final = re.compile(
    r"pass|pwd|secret|token|key|credential|signature|jwt|bearer"
    r"|^(auth|authorization|authmechanismproperties|sas|sig|user|username)$"
)
_PASSWORD_NAME: Final = re.compile(r"passw|pwd|secret", re.IGNORECASE)
_DIGEST: Final = re.compile(r"\*\*\*[0-9a-f]{16}")
#: The options that select a store at a path or on a built-in server. Elsewhere, any option may.
_SELECTING_OPTIONS: Final = ("schema", "store", "class")
_BUILT_IN_SERVERS: Final = ("postgresql", "mariadb")
_PROCESS_KEY: Final = os.urandom(16)


def is_secret(option: str) -> bool:
    """Return True if the name of a URL option suggests a credential, so that it must not be recorded."""
    name = plain_name(option)
    return name not in HARMLESS_OPTIONS and bool(_SECRET_NAME.search(name))


def location_of(url: str | StorageURL) -> str:
    """Return a URL's location: the URL without credentials, and with digests for possibly secret values.

    A location is returned unchanged. A URL that is relative to a data directory needs
    `mosaik.storage.registry.locate_storage`.
    """
    try:
        parsed = _without_secrets(StorageURL.parse(url) if isinstance(url, str) else url)
    except ConfigError:  # An application's engine may describe itself in any way.
        return mask_url(str(url))[:1024]
    query: dict[str, str] = {}
    for name, value in parsed.query.items():
        if is_harmless(name, value):
            query[name] = value
        elif _backend(parsed) not in _BUILT_IN_SERVERS or name in _SELECTING_OPTIONS:
            query[name] = value if _is_masked(value) else _digest(value)
    return replace(parsed, query=query).text(password=True)


def shown_location(url: str) -> str:
    """Return a URL as the advice in an error message shows it: with no credentials, and secrets masked."""
    return mask_url(location_of(url))


def same_location(recorded: str, other: str) -> bool:
    """Return True if two storage URLs differ at most in credentials and options that only tune the store."""
    try:
        old, new = (StorageURL.parse(location_of(each)) for each in (recorded, other))
    except ConfigError:
        return recorded == other
    expected, found = _selection(old), _selection(new)
    # 0.13 took an option such as keyspace for a secret, and did not record it.
    unrecorded = {name: value for name, value in found.items() if _SECRET_NAME.search(name)}
    return _place(old) == _place(new) and unrecorded | expected == found


def require_unmasked(url: StorageURL) -> None:
    """Raise `ConfigError` if a URL has ``***`` in place of a value, as URLs in mosaik's output do.

    Such a URL would lead to another store, or create one.
    """
    parts = {f"the option {name!r}": value for name, value in url.query.items()}
    for part, value in {"the user": url.user, "the password": url.password, **parts}.items():
        if _is_masked(value):
            raise ConfigError(f"{part} of {url} is masked; write its value in place of {MASK}")


def address_of(url: StorageURL) -> str:
    """Return a URL with its passwords masked but its user name kept, so that accounts can be told apart.

    The result may hold other secrets. Engine plugins name files after its digest, so its spelling must never
    change.
    """
    query = {name: MASK if _PASSWORD_NAME.search(name) else it for name, it in url.query.items()}
    text = replace(url, password=url.password and MASK, query=query).text(password=True)
    return text.replace(":%2A%2A%2A@", f":{MASK}@")


def sharing_key(address: str) -> str:
    """Return the key under which this process shares an open store among the groups that use it.

    ``address`` comes from `address_of`, and may hold secrets. The key holds none, so it may be shown.
    """
    masked = mask_url(address)
    if masked == address:
        return address
    return f"{masked}#{blake2s(address.encode(), key=_PROCESS_KEY, digest_size=8).hexdigest()}"


def _is_masked(value: str) -> bool:
    return value == MASK or bool(_DIGEST.fullmatch(value))


def _without_secrets(url: StorageURL) -> StorageURL:
    query = {name: value for name, value in url.query.items() if not is_secret(name)}
    return replace(url, user="", password="", query=query)


def _digest(value: str) -> str:
    with suppress(ConfigError):  # The value may be a URL with a password of its own.
        value = _without_secrets(StorageURL.parse(value)).text(password=True)
    return MASK + blake2s(value.encode(), digest_size=8).hexdigest()


def _backend(url: StorageURL) -> str:
    return url.scheme.rpartition("+")[2]


def _place(url: StorageURL) -> tuple[str, str, int, str]:
    path = url.path
    if path and not url.host:
        path = to_url_path(Path(os.path.realpath(from_url_path(path))))
    return _backend(url), url.host, url.port, path


def _selection(url: StorageURL) -> dict[str, str]:
    """Return the URL's options that may determine which store it names, as opposed to tuning options.

    At a local path, only a few known options count: a path has one lock file, and so one store.
    """
    options = {plain_name(name): value for name, value in url.query.items()}
    if (url.path and not url.host) or _backend(url) in _BUILT_IN_SERVERS:
        return {name: value for name, value in options.items() if name in _SELECTING_OPTIONS}
    return {name: value for name, value in options.items() if name not in TUNING_OPTIONS}
