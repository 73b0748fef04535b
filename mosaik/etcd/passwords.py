"""Lets an etcd client log in with a mosaik credential as its password, and verifies the tokens it gets.

Theory of operation
-------------------
A token consists of a credential's claims (its name and rights), and an HMAC of the group id with the
credential's secret. A member derives that secret from the claims and the group key, as it does for mosaik's
own clients. So no member stores a token, and each accepts it, also after a restart. A token does not reveal
the secret, so it is no password, and works neither in mosaik's own protocol nor for another group.

A token lasts as long as its credential, because several client libraries log in only once.
"""

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from math import inf
from typing import Final

from mosaik.errors import CodecError, ConfigError, PermissionDenied
from mosaik.etcd.status import Code, StatusError, invalid, invalid_token
from mosaik.protocol.identity.credential import Credential, claims_codec
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.server.admission import Pass, report_denial

#: No transcript of a native link starts so.
_PURPOSE: Final = b"mosaik etcd token 1"
#: The most verified tokens that are remembered. The claims in each have at most 2 KiB.
_MAX_VERIFIED: Final = 1024


class Passwords:
    """Checks the passwords and tokens of etcd clients for one running group.

    A successful check returns a login: a `Pass` that has the caller's rights, and the token as its ``proof``.
    """

    def __init__(self, running: RunningGroup) -> None:
        self._running = running
        #: By the token's public part, so that the time of a lookup tells nothing about the rest.
        self._verified: dict[bytes, Pass] = {}

    def log_in(self, name: str, password: str) -> Pass:
        """Check an etcd user and password, which are a credential's name and secret, and return the login.

        If they are refused, raise `StatusError` with etcd's general message. Only the member's own log gives
        the reason.
        """
        if self._running.config.auth:
            text = (
                "mosaik: a group that requires tickets accepts no passwords; use client "
                "certificates, with [etcd] client_ca_file"
            )
            raise StatusError(Code.FAILED_PRECONDITION, text)
        try:
            return self._check_password(name, password)
        except PermissionDenied as error:
            report_denial(self._running, error.reason, error)
        raise invalid("authentication failed, invalid user ID or password")

    def _check_password(self, name: str, password: str) -> Pass:
        # No text quotes `name`, because a user may have put the password there.
        try:
            credential = Credential.from_secret(password)
        except ConfigError as error:
            raise PermissionDenied(f"an etcd password is invalid: {error}", "foreign") from None
        login = self._verify(self._token(credential))
        if login is None or not hmac.compare_digest(
            credential.reveal(), login.key.credential_for(credential.claims).reveal()
        ):
            raise PermissionDenied("an etcd password is not from this group's key", "foreign")
        if name != credential.name:
            text = f"the credential {credential.name!r} needs its own name as the etcd user"
            raise PermissionDenied(text, "foreign")
        if (refusal := self.refusal(login)) is not None:
            raise refusal
        return login

    def login_of(self, token: bytes) -> Pass:
        """Verify a token and return the login that it was issued for, or raise `StatusError`.

        The credential may have expired or been revoked since. Use `refusal` to check that.
        """
        login = self._verify(token)
        if login is None:
            report_denial(self._running, "foreign", "an etcd token is not from this group's key")
            raise invalid_token()
        return login

    def refusal(self, login: Pass) -> PermissionDenied | None:
        """Return the error for a login that is not acceptable now, as after a revocation, or else None."""
        try:
            login.check(self._running, None)
        except PermissionDenied as denial:
            return denial
        if login.caller is not None and login.caller.allow:
            return login.caller.denial(
                "is limited to named commands and queries, so it is no password for the etcd port, "
                "where prefixes limit a credential"
            )
        return None

    def _token(self, credential: Credential) -> bytes:
        proof = credential.proof(_PURPOSE + self._running.config.group_id)
        return urlsafe_b64encode(credential.claims) + b"." + proof.hex().encode()

    def _verify(self, token: bytes) -> Pass | None:
        public = token.partition(b".")[0]
        login = self._verified.get(public) or self._derive(public)
        if login is None or not hmac.compare_digest(token, login.proof):
            return None
        self._verified[public] = login
        if len(self._verified) > _MAX_VERIFIED:
            del self._verified[next(iter(self._verified))]
        return login

    def _derive(self, public: bytes) -> Pass | None:
        """Compute the login, with its valid token, for the claims in ``public``, a token's first part.

        The caller compares that token with the one that the client sent. Return None if the claims are
        malformed, or if the group accepts no password with them.
        """
        config = self._running.config
        try:
            encoded = urlsafe_b64decode(public)
            claims = claims_codec.decode(encoded)
        except ValueError, CodecError:
            return None
        issuer = config.keys.find(claims.issuer)
        # The holder of a credential can compute its token without asking `log_in`.
        if issuer is None or config.auth:
            return None
        token = self._token(issuer.credential_for(encoded))
        return Pass(issuer, token, claims.caller, claims.expires or inf)
