"""What a web service needs around its group. docs/how-to/build-a-web-service.md shows its use.

- `http_error` gives the HTTP status of any mosaik error, and says whether a retry is safe.
- `error_handler` answers with it in FastAPI and Starlette, and `DjangoErrorMiddleware` in Django.
- `Member` gives an ASGI application its group: embedded, or through the `mosaik node` that runs it.
- `server_sent_events` sends the events of a watch to a browser.

Importing this package imports no web framework.
"""

from mosaik.web.events import server_sent_events
from mosaik.web.handle import GroupHandle
from mosaik.web.handlers import DjangoErrorMiddleware, error_handler
from mosaik.web.member import Member
from mosaik.web.statuses import HttpError, http_error

__all__ = [
    "DjangoErrorMiddleware",
    "GroupHandle",
    "HttpError",
    "Member",
    "error_handler",
    "http_error",
    "server_sent_events",
]
