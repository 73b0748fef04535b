"""A database of its own for a measurement on a PostgreSQL server."""

from collections.abc import Generator
from contextlib import contextmanager
from secrets import token_hex
from urllib.parse import urlsplit

from bench.processes import NotRun


@contextmanager
def temporary_database(server: str | None, parameters: str = "") -> Generator[str]:
    """Yield the URL of a new database, with further query parameters, or raise `NotRun`."""
    if not server:
        raise NotRun("pass the URL of a server as --postgres")
    import psycopg  # Only some rows need it.

    name, parts = f"mosaik_bench_{token_hex(4)}", urlsplit(server)
    query = f"{parts.query}&{parameters}".strip("&")
    try:
        connection = psycopg.connect(server, autocommit=True)
    except psycopg.OperationalError as error:
        raise NotRun(str(error).splitlines()[0]) from None
    with connection:
        connection.execute(f"CREATE DATABASE {name}".encode())
        try:
            yield f"{parts.scheme}://{parts.netloc}/{name}?{query}".rstrip("?")
        finally:
            connection.execute(f"DROP DATABASE {name} WITH (FORCE)".encode())
