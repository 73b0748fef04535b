"""The check of an HTTP request's Host header.

A private address is meant to keep others out. But a web page can point its own name at that address and
read the responses (DNS rebinding). A server therefore refuses names that anyone could have registered.
"""

from collections.abc import Collection
from contextlib import suppress
from fnmatch import fnmatchcase
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

#: Names that the public DNS does not resolve. They include those of Docker and Kubernetes.
_PRIVATE_NAMES: Final = ("*.localhost", "*.local", "*.internal", "*.svc", "*.home.arpa")


def is_allowed_host(header: str, allowed: Collection[str]) -> bool:
    """Return True if a request with this Host header is safe to answer, despite DNS rebinding.

    That holds for an IP address, a name without a dot, a private name such as ``*.local``, and a name that
    matches a glob pattern in ``allowed``.
    """
    with suppress(ValueError):
        name = urlsplit(f"//{header}").hostname or ""
        patterns = (*_PRIVATE_NAMES, *map(str.lower, allowed))
        if "." in name and not any(fnmatchcase(name.removesuffix("."), each) for each in patterns):
            ip_address(name)
        return True
    return False
