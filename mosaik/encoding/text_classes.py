"""Encode as text the *text classes*, which msgspec does not know: paths, IP addresses, URLs and secrets.

The same text is used in arguments, events, stored state and results. Pydantic's classes are recognized
without an import.
"""

import ipaddress
import sys
from base64 import b64decode, b64encode
from functools import lru_cache
from pathlib import Path, PosixPath, PurePath, PurePosixPath, PureWindowsPath, WindowsPath
from typing import Any, Final

from mosaik.encoding.registered import CONVERTERS

#: Marks a secret wherever it is encoded, so that a tool can mask it without the application's classes.
SECRET: Final = "@secret"  # noqa: S105 - no password
SECRET_CLASSES: Final = ("SecretStr", "SecretBytes")

_ADDRESSES: Final = {
    f"IPvAny{kind}": (getattr(ipaddress, f"IPv4{kind}"), getattr(ipaddress, f"IPv6{kind}"))
    for kind in ("Address", "Interface", "Network")
}
_PATHS: Final = (PosixPath, WindowsPath, PurePosixPath, PureWindowsPath)
_STANDARD: Final = frozenset((*_PATHS, *(cls for pair in _ADDRESSES.values() for cls in pair)))
#: The modules of Pydantic and the names of its classes. From 2.10 on, those of URLs wrap those of its core.
_SECRETS: Final = [("pydantic.types", name) for name in SECRET_CLASSES]
_URLS: Final = [
    ("pydantic.networks", "_BaseUrl"),
    ("pydantic.networks", "_BaseMultiHostUrl"),
    ("pydantic_core", "Url"),
    ("pydantic_core", "MultiHostUrl"),
]


def _derives_from(cls: Any, names: list[tuple[str, str]]) -> bool:
    return any(
        getattr(sys.modules.get(module), name, None) in cls.__mro__ for module, name in names
    )


def is_secret(cls: Any) -> bool:
    """Return True for Pydantic's `SecretStr` and `SecretBytes`."""
    return cls.__name__ in SECRET_CLASSES and _derives_from(cls, _SECRETS)


def is_text_class(cls: Any) -> bool:
    """Return True if a class is encoded as text. A class that was passed to `register_type` is not."""
    return cls not in CONVERTERS and has_text(cls)


@lru_cache(maxsize=1024)
def has_text(cls: Any) -> bool:
    """Return True for a class of paths, IP addresses, URLs or secrets, whose values `to_text` accepts."""
    return cls in _STANDARD or is_secret(cls) or _derives_from(cls, _URLS)


def text_classes_of(declared: Any) -> tuple[Any, ...]:
    """Return the concrete text classes that a value with this annotation may have, if there are any.

    For example, `IPvAnyAddress` gives `IPv4Address` and `IPv6Address`.
    """
    if not isinstance(declared, type) or declared in CONVERTERS:
        return ()
    if declared in (Path, PurePath):
        return tuple(cls for cls in _PATHS if declared in cls.__mro__)
    if declared.__module__ == "pydantic.networks" and declared.__name__ in _ADDRESSES:
        return _ADDRESSES[declared.__name__]
    return (declared,) if is_text_class(declared) else ()


def to_text(value: Any) -> str:
    """Return the text form of a value. A secret is returned in full, without masking."""
    if not is_secret(value.__class__):
        return str(value)
    secret = value.get_secret_value()
    if type(secret) is not (str if value.__class__.__name__ == "SecretStr" else bytes):
        raise ValueError(f"a {value.__class__.__name__} holds a {type(secret).__name__}")
    return secret if isinstance(secret, str) else b64encode(secret).decode()


def from_text(cls: Any, text: str) -> Any:
    """Parse a text as an instance of `cls`, or raise `ValueError`.

    The error does not quote the text, because the text may hold a password.
    """
    try:
        return cls(b64decode(text, validate=True) if cls.__name__ == "SecretBytes" else text)
    except NotImplementedError:
        raise ValueError(f"this system has no {cls.__name__}; use a PurePath") from None
    except ValueError:
        raise ValueError(f"the text is not a valid {cls.__name__}") from None
