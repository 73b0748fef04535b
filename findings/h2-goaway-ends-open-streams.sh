#!/bin/sh
# h2 4.4.1: after a client's GOAWAY with NO_ERROR, a server cannot answer the streams that the client has opened.
# By RFC 9113 §6.8 they continue. Seen: "Invalid input ConnectionInputs.SEND_HEADERS in state ConnectionState.CLOSED".
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q h2==4.4.1
"$work/venv/bin/python" - <<'PY'
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError

client, server = H2Connection(), H2Connection(H2Configuration(client_side=False))
client.initiate_connection()
server.initiate_connection()
client.send_headers(1, [(":method", "GET"), (":scheme", "http"), (":authority", "a"), (":path", "/")], True)
client.close_connection()
server.receive_data(client.data_to_send())
try:
    server.send_headers(1, [(":status", "200")], True)
except ProtocolError as error:
    print(error)
else:
    raise SystemExit("the stream was answered")
PY
