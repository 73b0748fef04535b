"""Clear errors for a connection that fails outside the database: in the driver, or in a listener.

An application's SQLAlchemy event listener on the class ``Engine`` or ``Pool`` runs for every connection,
including mosaik's own.
"""

import os
from itertools import pairwise
from typing import TYPE_CHECKING

from mosaik.errors import MosaikError, StorageUnavailable
from mosaik.storage.backends.sql.dialect import Dialect
from mosaik.storage.stacks import Line, lines_of, with_origin

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine


def open_connection(engine: Engine, dialect: Dialect, url: str) -> Connection:
    """Connect to the database. If an application's event listener raises, name it in the error.

    Errors of the database and of a missing driver pass through. Any other foreign one becomes
    `StorageUnavailable`.
    """
    from sqlalchemy.exc import DBAPIError, SQLAlchemyError

    try:
        return engine.connect()
    except Exception as error:  # A listener may raise anything.
        cause = error.orig if isinstance(error, DBAPIError) and error.orig else error
        listener = _listener_in(error)
        if listener is None and not isinstance(error, SQLAlchemyError | MosaikError | ImportError):
            # Drivers pass on whatever a wrong argument causes, such as a host that IDNA cannot encode.
            raise StorageUnavailable(
                f"the driver cannot connect: {with_origin(error)}; check the URL and its options, or "
                "the engine's arguments",
                url=url,
            ) from error
        if listener is None or (cause is not error and dialect.is_transient(cause)):
            raise
        text = str(cause).partition("\n")[0]
        raise StorageUnavailable(
            f"the application's SQLAlchemy listener {listener.function}() at {listener.file}:"
            f"{listener.number} failed on mosaik's connection: {text}. A listener on the class Engine "
            "or Pool runs for every database; register it on the application's own engine instead",
            url=url,
        ) from error


def _listener_in(error: Exception) -> Line | None:
    """Return the traceback's frame in an application's SQLAlchemy event listener, or None.

    That is the first frame outside SQLAlchemy, if SQLAlchemy's event system has called it.
    """
    import sqlalchemy

    package = os.path.dirname(sqlalchemy.__file__) + os.sep
    for caller, called in pairwise(lines_of(error)):
        if not called.file.startswith(package):
            return called if caller.file.startswith(f"{package}event{os.sep}") else None
    return None
