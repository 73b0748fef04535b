"""Hiding the secrets in storage URLs. Every output shows such a URL through `mask_url`.

A plugin may call its secret anything, so the value of an option is hidden unless its name is listed here.
A masked URL is only for people. `mosaik.storage.location` has the form that is recorded and compared.
"""

import re
from typing import Final
from urllib.parse import unquote

MASK: Final = "***"

#: Harmless options that say how a store is opened, but not which store. Spelled as by `plain_name`.
TUNING_OPTIONS: Final = frozenset(
    {
        *("mapsize", "maxmapsize", "writebuffer", "charset", "clientencoding"),
        *("timeout", "locktimeout", "connecttimeout", "tcpusertimeout"),
        *("sockettimeout", "socketconnecttimeout", "timeoutms"),
        *("keepalives", "keepalivesidle", "keepalivesinterval", "keepalivescount"),
        *("ssl", "tls", "sslmode", "sslca", "sslcert", "sslrootcert", "cafile", "tlscafile"),
        *("sslverifycert", "sslverifyidentity", "channelbinding", "gssencmode", "requireauth"),
        *("applicationname", "appname", "authsource", "loadbalancehosts", "targetsessionattrs"),
    }
)
HARMLESS_OPTIONS: Final = TUNING_OPTIONS | {
    *("class", "store", "schema", "name", "database", "dbname", "db", "table", "collection"),
    *("bucket", "namespace", "prefix", "keyprefix", "keyspace", "replicaset", "mode"),
    *("host", "hostaddr", "port", "socket", "unixsocket", "service", "defaultsfile"),
    *("endpoint", "region"),
}
#: A value that is itself a connection string, with user information or options.
_NESTED: Final = re.compile(r"^[^:]*:.*[@?]|^[^;]*;.*=", re.DOTALL)
_URL_IN_TEXT: Final = re.compile(r"""://[^\s"]*[^\s"'.,:;)\]]""")


def plain_name(option: str) -> str:
    """Return one spelling for ``authSource``, ``auth_source`` and ``auth-source``."""
    return option.lower().replace("_", "").replace("-", "")


def is_harmless(name: str, value: str) -> bool:
    """Return True if an option's value is known to hold no secret."""
    return plain_name(name) in HARMLESS_OPTIONS and not _NESTED.match(value)


def mask_option(name: str, value: str) -> str:
    """Return a URL option's value for display: unchanged if it is known to be harmless, or else ``***``."""
    return value if is_harmless(name, value) else MASK


def mask_url(url: str) -> str:
    """Hide a URL's user information, and the value of each option that is not known to be harmless.

    The URL may be a template, or malformed.
    """
    base, mark, query = url.partition("?")
    scheme, slashes, rest = base.partition("://") if "://" in base else ("", "", base)
    if rest and not rest.startswith("/"):
        # With an "@" after the "?", either of them may be part of a secret.
        if "@" in query or "=" in rest.rpartition("@")[2]:
            return f"{scheme}{slashes}{MASK}"
        if "@" in rest:
            rest = f"{MASK}@{rest.rpartition('@')[2]}"
    options = "&".join(_mask_pair(pair) for pair in query.split("&") if pair)
    return f"{scheme}{slashes}{rest}{mark}{options}"


def _mask_pair(pair: str) -> str:
    name, equals, value = pair.partition("=")
    if not equals:
        return MASK
    return pair if is_harmless(name, unquote(value)) else f"{name}={MASK}"


def mask_urls_in(text: str) -> str:
    """Mask the URLs that a driver's message quotes."""
    return _URL_IN_TEXT.sub(lambda found: mask_url(found[0]), text)
