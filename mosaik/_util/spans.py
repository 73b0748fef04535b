"""Spans of OpenTelemetry. No other module uses its API, and nothing here lets its exceptions out.

The API is used only if the application has imported it, as it must have to configure an SDK.

A *trace context* names a span in bytes: the trace id (16), the span id (8), the flags (1), and the W3C
``tracestate`` in ASCII. No bytes stand for no span. This is part of the wire and log formats.
"""

import re
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Literal

from mosaik._util.interruptions import reraise_interruption
from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik._version import __version__

if TYPE_CHECKING:
    from opentelemetry import trace
    from opentelemetry.context import Context


_API: Final = "opentelemetry.trace"
_IDS_SIZE: Final = 25
#: The limits that W3C Trace Context asks to support.
#: Limit: The `tracestate` of a call
#: Value: {_MAX_STATE} bytes
#: Beyond it: The `tracestate` is not passed on.
_MAX_STATE: Final = 512
_MAX_STATE_ITEMS: Final = 32
MAX_CONTEXT: Final = _IDS_SIZE + _MAX_STATE
#: The API logs a warning for each invalid item, so a peer's are dropped before it sees them.
_STATE_ITEM: Final = (
    r"(?a)(?:^|,)([a-z][-a-z\d_*/]{0,255}|[a-z\d][-a-z\d_*/]{0,240}@[a-z][-a-z\d_*/]{0,13})"
    r"=([ -+\--<>-~]{1,256})(?<! )(?=,|\Z)"
)

_limited_log: Final = RateLimitedLog(get_logger("mosaik.groups"), interval=60.0)


class _Contained:
    """Logs and suppresses the exceptions of an SDK, and of its samplers, processors and exporters."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if error is None or isinstance(error, KeyboardInterrupt | SystemExit):
            return False
        reraise_interruption(error)
        _limited_log.warning("OpenTelemetry raised, so a span is missing", exc_info=True)
        return True


_contained: Final = _Contained()


def has_span() -> bool:
    """Return True if a span is active. This must be fast, because every command and query calls it."""
    if _API not in sys.modules:
        return False
    try:
        context = sys.modules["opentelemetry.context"].get_current()
        return bool(context and sys.modules[_API].get_current_span().get_span_context().is_valid)
    except Exception as error:  # noqa: BLE001 - the span is the application's, or the API is being imported
        reraise_interruption(error)
        return False


def leave_span() -> None:
    """Clear the active tracing span in the current context variables."""
    if has_span():
        with _contained:
            from opentelemetry import context

            context.attach(context.Context())


def active_context() -> bytes:
    """Return the active span's ids, encoded for another process, or empty bytes if no span is active."""
    if has_span():
        with _contained:
            return _encode(sys.modules[_API].get_current_span().get_span_context())
    return b""


def enter_context(encoded: bytes) -> None:
    """Make a span of another process active in the current context variables."""
    if encoded:
        with _contained:
            from opentelemetry import context

            context.attach(_decode(encoded))


def is_valid_context(context: bytes) -> bool:
    """Return True if the bytes have the form of an encoded span, as `active_context` returns it."""
    return _IDS_SIZE <= len(context) <= MAX_CONTEXT and any(context[:16]) and any(context[16:24])


class Span:
    """An OpenTelemetry span, which the constructor starts. It does nothing if the process does not trace.

    ``parent`` is the encoded context of its parent span, as from `active_context`. By default, the parent is
    the active span.

    Attributes:
        context: The encoded context to pass to its children. In a process that does not trace, it is
            ``parent``.
    """

    def __init__(
        self,
        name: str,
        kind: Literal["CLIENT", "SERVER", "PRODUCER", "CONSUMER", "INTERNAL"],
        attributes: Mapping[str, str | int],
        parent: bytes = b"",
    ) -> None:
        self.context = parent
        self._span: trace.Span | None = None
        if _API in sys.modules:
            with _contained:
                from opentelemetry.trace import SpanKind, get_tracer_provider

                tracer = _tracer_of(get_tracer_provider())
                under = _decode(parent) if parent else None
                span = tracer.start_span(name, under, SpanKind[kind], attributes)
                self._span = span
                self.context = _encode(span.get_span_context()) or parent

    def run[T](self, function: Callable[[], T]) -> T:
        """Call a function while this span is active."""
        if self._span is None:
            return function()
        from opentelemetry import context, trace

        token = None
        with _contained:
            token = context.attach(trace.set_span_in_context(self._span))
        try:
            return function()
        finally:
            if token is not None:
                context.detach(token)

    def set(self, attribute: str, value: str | int) -> None:
        if self._span is not None:
            with _contained:
                self._span.set_attribute(attribute, value)

    def end(self, error: BaseException | None = None) -> None:
        """End the span. It gets only the class of an error, because the text may quote private data."""
        if self._span is not None:
            with _contained:
                from opentelemetry.trace import StatusCode

                if error is not None:
                    self._span.set_attribute("error.type", type(error).__qualname__)
                    self._span.set_status(StatusCode.ERROR)
                self._span.end()


@lru_cache(maxsize=1)
def _tracer_of(provider: trace.TracerProvider) -> trace.Tracer:
    return provider.get_tracer("mosaik", __version__)


def _encode(span: trace.SpanContext) -> bytes:
    if not span.is_valid:
        return b""
    ids = span.trace_id.to_bytes(16) + span.span_id.to_bytes(8) + span.trace_flags.to_bytes(1)
    state = span.trace_state.to_header().encode()
    return ids + state if len(state) <= _MAX_STATE else ids


def _decode(encoded: bytes) -> Context:
    from opentelemetry import context, trace

    state = dict(re.findall(_STATE_ITEM, encoded[_IDS_SIZE:].decode("latin-1"))[:_MAX_STATE_ITEMS])
    span = trace.SpanContext(
        trace_id=int.from_bytes(encoded[:16]),
        span_id=int.from_bytes(encoded[16:24]),
        is_remote=True,
        trace_flags=trace.TraceFlags(encoded[24]),
        trace_state=trace.TraceState([*state.items()]),
    )
    return trace.set_span_in_context(trace.NonRecordingSpan(span), context.Context())
