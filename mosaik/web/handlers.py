"""Turns errors into the responses of web frameworks."""

from collections.abc import Callable
from typing import Any, Final

from mosaik._util.logging import get_logger
from mosaik.encoding.masking import masked_error
from mosaik.errors import MosaikError
from mosaik.web.statuses import HttpError, http_error

_log: Final = get_logger("mosaik.web")


async def error_handler(_request: object, error: Exception, /) -> Any:
    """Turn a mosaik error into a FastAPI or Starlette response with the JSON `{"detail": ...}`.

    `http_error` chooses the status and the text. Pass `exception_handlers={MosaikError: error_handler}` to
    the application. If the response hides the error's own message, the error goes to the logger `mosaik.web`,
    with a traceback if the status is 500.
    """
    from starlette.responses import JSONResponse

    answer = _logged(error)
    return JSONResponse({"detail": answer.detail}, answer.status, answer.headers)


class DjangoErrorMiddleware:
    """The `error_handler` for Django. Add `"mosaik.web.DjangoErrorMiddleware"` to `MIDDLEWARE`."""

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        self._get_response = get_response

    def __call__(self, request: object) -> Any:
        return self._get_response(request)

    def process_exception(self, _request: object, error: Exception, /) -> Any:
        """Return the response for a mosaik error, and None for any other exception."""
        from django.http import JsonResponse

        if not isinstance(error, MosaikError):
            return None
        answer = _logged(error)
        return JsonResponse({"detail": answer.detail}, status=answer.status, headers=answer.headers)


def _logged(error: Exception) -> HttpError:
    answer = http_error(error)
    if answer.status == 500:
        _log.error("answered with status 500", exc_info=masked_error(error))
    elif answer.detail != str(error):
        _log.warning("answered with status %d: %r", answer.status, error)
    return answer
