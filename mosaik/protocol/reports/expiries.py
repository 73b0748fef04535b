"""The report on a ticket, credential or certificate that expires."""

import msgspec


class ExpiryReport(msgspec.Struct, frozen=True, kw_only=True):
    """A ticket, credential or certificate that expires at a known time.

    Attributes:
        kind: ``"ticket"``, ``"credential"`` or ``"certificate"``.
        name: The id in hex of a ticket's member, the name of a credential, or a certificate's setting.
        expires_at: Its end, in seconds since 1970.
        warns_at: The time, in seconds since 1970, from which the status reports the expiry as a
            problem.
    """

    kind: str
    name: str
    expires_at: float
    warns_at: float
