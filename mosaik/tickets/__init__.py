"""Tickets: the credentials that peers present to join a group, and their validators.

A `Ticket` is opaque data in a peer's signed discovery entry. A `TicketValidator` either accepts a
ticket of its class and returns an `Expiration`, or raises `InvalidTicket`.

The built-in validator, `Jwt`, accepts JSON Web Tokens, which `JwtTicketBuilder` issues. Both need
PyJWT (`pip install 'mosaik-raft[jwt]'`), which is imported on first use.
"""

from mosaik.errors import InvalidTicket
from mosaik.primitives.ticket import Ticket
from mosaik.tickets.builder import JwtTicketBuilder
from mosaik.tickets.expiration import Expiration
from mosaik.tickets.jwt import Jwt
from mosaik.tickets.keys.algorithms import (
    EdDsa,
    EdDsaSigningKey,
    Es256,
    Es256SigningKey,
    Es384,
    Es384SigningKey,
    Es512,
    Es512SigningKey,
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    load_signing_key,
    load_verifying_key,
)
from mosaik.tickets.keys.base import SigningKey, VerifyingKey
from mosaik.tickets.validator import ChangingValidator, TicketValidator

__all__ = [
    "ChangingValidator",
    "EdDsa",
    "EdDsaSigningKey",
    "Es256",
    "Es256SigningKey",
    "Es384",
    "Es384SigningKey",
    "Es512",
    "Es512SigningKey",
    "Expiration",
    "Hs256",
    "Hs384",
    "Hs512",
    "InvalidTicket",
    "Jwt",
    "JwtTicketBuilder",
    "Rs256",
    "SigningKey",
    "Ticket",
    "TicketValidator",
    "VerifyingKey",
    "load_signing_key",
    "load_verifying_key",
]
