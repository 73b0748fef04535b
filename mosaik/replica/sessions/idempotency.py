"""Helpers for idempotency keys: their limits, their hashes, and the error when a limit is reached.

The keys themselves are in `mosaik.replica.sessions.keys`.
"""

from typing import Final

from blake3 import blake3

from mosaik.errors import Rejected
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from mosaik.primitives.session_header import FINGERPRINT_SIZE, KEY_SIZE, SessionHeader
from mosaik.replica.sessions.keys.shares import Limit

#: How long an unused session is kept, in milliseconds of log time: one day.
SESSION_MS: Final = 24 * 60 * 60 * 1000
MAX_KEYS: Final = DEFAULT_KEY_LIMITS.count
#: A session's cached result is dropped once newer results take this many bytes.
#: Limit: Results that their callers may not have received
#: Value: The newest {MAX_RESULT_BYTES:size}
#: Beyond it: A retry gets no result.
#: Remedy: Return small results, or pass an idempotency key.
#: Note: If you retry a command whose result the group has not kept, the command is not applied again. The
#:     retry raises `ResultUnavailable` if the command was applied, and `RejectionUnavailable` if it was
#:     rejected.
MAX_RESULT_BYTES: Final = 4 * 1024 * 1024


def limits_after(metadata: SnapshotMetadata) -> KeyLimits:
    """Return the group's limits on idempotency keys, as of the last entry that ``metadata`` describes."""
    settings = metadata.configs[-1][1].settings if metadata.configs else None
    if settings is None or settings.key_limits is None:
        return KeyLimits(MAX_KEYS, DEFAULT_KEY_LIMITS.period_ms)
    return settings.key_limits


def scoped_key(header: SessionHeader) -> bytes:
    """Return the hash of a command's idempotency key and caller, followed by the hash of the command.

    The hash in the header already covers the key's scope, which is a namespace that the application may
    choose. Adding the caller keeps different callers' keys apart.
    """
    key, command = header.key[:KEY_SIZE], header.key[-FINGERPRINT_SIZE:]
    return blake3(key + header.caller.encode()).digest(KEY_SIZE) + command


class KeysFull(Rejected):
    """The internal error for a command whose new idempotency key would exceed a limit on the keys.

    It is cached like any rejection, so that a retry gets the same outcome. The caller gets `TooManyKeys`.
    """


def refusal_of(limit: Limit, limits: KeyLimits) -> KeysFull:
    """Return the error for a command whose new idempotency key would exceed ``limit``."""
    holder = {
        Limit.SCOPE: "the key's scope already has its share of",
        Limit.CREDENTIAL: "the caller's credential already has its share of",
        Limit.TABLE: "the group already remembers",
    }[limit]
    plain = " Keys without a scope count as one scope." if limit is Limit.SCOPE else ""
    return KeysFull(
        f"not applied: {holder} {limit.of(limits.count)} idempotency keys of the last "
        f"{limits.period_ms // 1000} s ({limit.describe(limits.count)}).{plain} Retry when older "
        "keys have expired, or raise that setting with `mosaik reconfigure`"
    )
