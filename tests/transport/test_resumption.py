"""The port of members, clients, operators and streams resumes no TLS session."""

import ssl
from contextlib import suppress

from mosaik.primitives.peer import SecretKey
from mosaik.transport import certificates


def test_server_gives_the_dialler_no_session_to_resume() -> None:
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = certificates.client_context(SecretKey.generate()).wrap_bio(down, up)
    server = certificates.server_context(SecretKey.generate()).wrap_bio(up, down, server_side=True)
    for side in (client, server, client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    server.write(b"hello")
    assert client.read() == b"hello"
    assert client.version() == "TLSv1.3"  # It resumes a session only with a session ticket.
    assert client.session is None or not client.session.has_ticket
