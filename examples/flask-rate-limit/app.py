"""A Flask application whose workers share one rate limit."""

import math
import os

from flask import Flask, request
from flask.typing import ResponseReturnValue
from limiter import RateLimiter

from mosaik import MosaikError
from mosaik.blocking import Client

LIMIT = 100
WINDOW_MS = 60_000

app = Flask(__name__)
# With --preload, this runs once, before the fork. Each worker then opens its own connection.
client = Client.from_config("client.toml", machine=RateLimiter())


@app.before_request
def enforce_limit() -> ResponseReturnValue | None:
    """Refuse the request if its caller has used up the limit."""
    try:
        wait_ms = client.execute(
            RateLimiter.take(str(request.remote_addr), LIMIT, WINDOW_MS)
        ).result
    except MosaikError:
        app.logger.exception("the rate limiter is unavailable")
        return {"error": "try again later"}, 503
    if wait_ms:
        return {"error": "too many requests"}, 429, {"Retry-After": str(math.ceil(wait_ms / 1000))}
    return None


@app.get("/")
def index() -> ResponseReturnValue:
    """Report which worker served the request."""
    return {"worker": os.getpid()}
