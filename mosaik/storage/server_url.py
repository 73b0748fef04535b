"""The URLs and SQLAlchemy engines by which applications name their database server.

libpq, SQLAlchemy and hosting providers spell one database in several ways. The URL identifies a store in
the manifest and names its watermark, so `normalize` reduces these spellings to one.
"""

import re
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, Protocol
from urllib.parse import quote, unquote

import msgspec

from mosaik.errors import ConfigError
from mosaik.storage.url import HOST_AND_PORT, StorageURL

if TYPE_CHECKING:
    from sqlalchemy import Engine

#: The built-in backend for each name of a server.
SERVERS: Final = {
    "postgresql": "postgresql",
    "postgres": "postgresql",
    "mariadb": "mariadb",
    "mysql": "mariadb",
}
_SYNONYMS: Final = {
    "postgresql": {"ssl": "sslmode"},
    "mariadb": {
        "unix_socket": "socket",
        "read_default_file": "defaults_file",
        "ssl_check_hostname": "ssl_verify_identity",
    },
}
#: The options of an engine's URL that say where the tables are. The engine itself applies the others.
_LOCATING: Final = (
    *("host", "hostaddr", "port", "dbname", "service", "options"),
    *("unix_socket", "read_default_file"),
)
_ENGINE_OPTIONS: Final = ("mosaik_schema", "mosaik_store", "mosaik_timeout", "mosaik_lock_timeout")
#: Server settings that durability depends on, and their values that do not weaken it.
_DURABLE_VALUES: Final[Mapping[str, tuple[str, ...]]] = {
    "synchronous_commit": ("on", "true", "yes", "1", "remote_apply"),
    "fsync": ("on",),
    "full_page_writes": ("on",),
    "innodb_flush_log_at_trx_commit": ("1",),
    "sync_binlog": ("1",),
    "sql_log_bin": ("on", "1"),
}
#: One setting in libpq's ``options``, where a backslash escapes a space.
_SETTING: Final = re.compile(r"(?:-c\s*|--)([\w.-]+)=((?:\\.|\S)*)")


class SQLAlchemyEngine(Protocol):
    """A protocol that matches ``sqlalchemy.Engine``, so that type checks work without SQLAlchemy."""

    def raw_connection(self) -> Any:
        """Return a connection of the driver."""
        ...


class EngineURL(StorageURL, frozen=True, kw_only=True):
    """A storage URL that also carries the application's SQLAlchemy engine, which makes the connections."""

    engine: Engine


def engine_url(candidate: object) -> EngineURL | None:
    """Return the storage URL for an SQLAlchemy engine, or None if ``candidate`` is not such an engine."""
    sqlalchemy = sys.modules.get("sqlalchemy")
    engine: Any = getattr(candidate, "sync_engine", candidate)
    if sqlalchemy is None or not isinstance(engine, sqlalchemy.Engine):
        return None
    if engine.name not in SERVERS:
        raise ConfigError(
            f"an engine must connect to PostgreSQL, MariaDB or MySQL, not to {engine.name}; for a log in an "
            "SQLite file of its own, pass SqliteLogStore(path)"
        )
    if engine.dialect.is_async or engine.driver not in {"psycopg", "pymysql"}:
        raise ConfigError(
            "an engine must be synchronous and use psycopg or pymysql; instead of this one, pass its "
            "URL: engine.url.render_as_string(hide_password=False)"
        )
    url = engine.url
    query = {name: ",".join(v) for name, v in url.normalized_query.items() if name in _LOCATING}
    for name, value in engine.get_execution_options().items():
        if name in _ENGINE_OPTIONS:
            query[name.removeprefix("mosaik_")] = str(value)
        elif name.startswith("mosaik_"):
            raise ConfigError(f"an engine has no option {name}; use {', '.join(_ENGINE_OPTIONS)}")
    return EngineURL(
        scheme=SERVERS[engine.name],
        user=url.username or "",
        host=_encode_host(url.host or ""),
        port=url.port or 0,
        path=f"/{url.database or ''}",
        query=query,
        engine=engine,
    )


def normalize(url: StorageURL) -> StorageURL:
    """Return a database server's URL in mosaik's one standard spelling.

    A driver's name in the scheme, as in ``postgresql+psycopg``, is dropped.
    """
    scheme = SERVERS[url.scheme.partition("+")[0]]
    query: dict[str, str] = {}
    for given, value in url.query.items():
        name = given.replace("-", "_")
        name = _SYNONYMS[scheme].get(name, name)
        if query.setdefault(name, value) != value:
            raise ConfigError(f"{url} sets {name!r} under two names; remove {given!r}")
    settings = {
        name.lower().replace("-", "_"): re.sub(r"\\(.)", r"\1", value)
        for name, value in _SETTING.findall(query.get("options", ""))
    }
    _require_durable({**settings, **query})
    first = settings.get("search_path", "").partition(",")[0].strip()
    if first and "$user" not in first:
        query.setdefault("schema", first.strip('"') if '"' in first else first.lower())
    if "host" in query or "port" in query:
        url = _with_hosts(url, query.pop("host", ""), query.pop("port", ""))
    database = query.pop("dbname", "")
    return msgspec.structs.replace(
        url,
        scheme=scheme,
        user=query.pop("user", url.user),
        password=query.pop("password", url.password),
        path=f"/{database}" if database else url.path,
        query=query,
    )


def hosts_of(url: StorageURL) -> list[tuple[str, str]]:
    """Return each host or socket directory with its port. Either is empty for the driver's default."""
    found = map(_split_host, url.host.split(","))
    return [(unquote(host), port or str(url.port or "")) for host, port in found]


def _require_durable(settings: Mapping[str, str]) -> None:
    for name, durable in _DURABLE_VALUES.items():
        if name in settings and settings[name].lower() not in durable:
            raise ConfigError(
                f"with this value of {name}, the server could lose acknowledged writes; remove "
                f"{name} from the URL that mosaik gets"
            )


def _split_host(text: str) -> tuple[str, str]:
    # An IPv6 address without brackets does not match, nor does a directory with colons.
    match = HOST_AND_PORT.fullmatch(text)
    return (match[1].strip("[]"), match[2] or "") if match else (text, "")


def _encode_host(host: str) -> str:
    if host.startswith(("/", "@", "%")):  # a socket
        return quote(unquote(host), safe="")
    return quote(host.lower(), safe=":,")


def _with_hosts(url: StorageURL, host_option: str, port_option: str) -> StorageURL:
    """Return the URL with its host part set from the options ``host`` and ``port``, which may be lists."""
    hosts = [*map(_split_host, host_option.split(","))] if host_option else hosts_of(url)
    ports = port_option.split(",") if "," in port_option else [port_option] * len(hosts)
    if len(ports) != len(hosts) or not all(re.fullmatch(r"[0-9]{0,5}", port) for port in ports):
        raise ConfigError(f"{url}: port must be one number, or one number for each host")
    addresses: list[str] = []
    for (host, own_port), listed_port in zip(hosts, ports, strict=True):
        name = _encode_host(host)
        port = listed_port or own_port or url.port
        addresses.append((f"[{name}]" if ":" in name else name) + (f":{port}" if port else ""))
    parsed = StorageURL.parse(f"{url.scheme}://{','.join(addresses)}")
    return msgspec.structs.replace(url, host=parsed.host, port=parsed.port)
