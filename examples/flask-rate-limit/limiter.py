"""The replicated state of the rate limit. The nodes and the web workers both import it."""

from mosaik import Machine, command


class RateLimiter(Machine, name="rate-limiter"):
    """Counts each caller's requests in a fixed window."""

    window_ends_ms: int = 0
    used: dict[str, int] = {}

    @command
    def take(self, caller: str, limit: int, window_ms: int) -> int:
        """Count one request. Return 0 if it is allowed, or else the milliseconds to wait."""
        now = self.context.time_ms  # the log's time, which is the same on every replica
        if now >= self.window_ends_ms:
            self.window_ends_ms = now + window_ms
            self.used = {}
        used = self.used.get(caller, 0)
        if used >= limit:
            return self.window_ends_ms - now
        self.used[caller] = used + 1
        return 0
