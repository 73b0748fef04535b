#!/bin/sh
# superjwt 0.8.0: by default, a token whose "nbf" is before its "iat" can be neither written nor read. RFC 7519
# (sections 4.1.5 and 4.1.6) sets no order between the two, and an issuer may backdate "nbf" for clock skew.
# Seen: ClaimsValidationError "'nbf' claim must be greater than or equal to 'iat' claim"; PyJWT accepts the token.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q superjwt==0.8.0 pydantic==2.14.4 pyjwt==2.16.0
"$work/venv/bin/python" - <<'PY'
import secrets
import time

import jwt
import superjwt
from superjwt.exceptions import ClaimsValidationError

secret = secrets.token_hex(32)
key = jwt.Key.load(secret, "HS256")
now = int(time.time())
equal = {"iat": now, "nbf": now, "exp": now + 3600}
superjwt.decode(jwt.encode(equal, key, "HS256"), secret, "HS256")

backdated = {**equal, "nbf": now - 30}
token = jwt.encode(backdated, key, "HS256")
assert jwt.decode(token, key, ["HS256"]) == backdated
for call, argument in ((superjwt.encode, backdated), (superjwt.decode, token)):
    try:
        call(argument, secret, "HS256")
    except ClaimsValidationError as error:
        assert "greater than or equal to 'iat'" in str(error)
        print(call.__name__, "raises", repr(error))
    else:
        raise SystemExit("not reproduced")
PY
