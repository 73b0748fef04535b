"""What a web service needs around its group. docs/how-to/build-a-web-service.md uses all of it.

- `http_error` gives the HTTP status of any mosaik error, and says whether a retry is safe.
- `error_handler` answers with it in FastAPI and Starlette, and `DjangoErrorMiddleware` in Django.
- `EmbeddedMember` runs a member for as long as an ASGI application serves.

Importing this package imports no web framework.
"""

from mosaik.web.handlers import DjangoErrorMiddleware, error_handler
from mosaik.web.member import EmbeddedMember
from mosaik.web.statuses import HttpError, http_error

__all__ = ["DjangoErrorMiddleware", "EmbeddedMember", "HttpError", "error_handler", "http_error"]
