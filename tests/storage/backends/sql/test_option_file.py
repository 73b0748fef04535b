"""What PyMySQL is told, given a URL and an option file. Nothing connects."""

from urllib.parse import quote

import pytest

from mosaik.errors import ConfigError, StorageUnavailable
from mosaik.storage import open_storage
from tests.storage.support import PEER

pytest.importorskip("sqlalchemy")
pymysql = pytest.importorskip("pymysql")


@pytest.fixture
def attempts(monkeypatch):
    """Record each connection, and fail it as PyMySQL does for an ed25519 account without PyNaCl."""
    made = []

    def connect(connection):
        made.append(connection)
        raise RuntimeError("'pynacl' package is required")

    monkeypatch.setattr(pymysql.connections.Connection, "connect", connect)
    return made


@pytest.fixture
def open_with(tmp_path, attempts):
    def open_(authority, content):
        path = tmp_path / "my.cnf"
        if content is not None:
            path.write_bytes(content)
        url = f"mariadb://{authority}/shop?defaults_file={quote(str(path))}"
        with pytest.raises(StorageUnavailable, match=r"'pynacl'.*install that package"):
            open_storage(url, peer=PEER)
        return attempts[-1]

    return open_


@pytest.mark.parametrize(
    ("authority", "more", "expected"),
    [
        ("127.0.0.1", b"", ("127.0.0.1", 3307, None)),
        ("localhost:3308", b"", ("localhost", 3308, None)),
        ("localhost", b"host=127.0.0.2", ("localhost", 3307, "/run/file.sock")),
        ("", b"", ("localhost", 3307, "/run/file.sock")),
        ("", b"host=127.0.0.2", ("127.0.0.2", 3307, None)),
        ("%2Frun%2Furl.sock", b"", ("/run/url.sock", 3307, "/run/url.sock")),
    ],
)
def test_option_file_fills_in_only_what_the_url_leaves_open(open_with, authority, more, expected):
    made = open_with(authority, b"[client]\nsocket=/run/file.sock\nport=3307\n" + more)
    assert (made.host, made.port, made.unix_socket) == expected


@pytest.mark.parametrize("password", ["päss", "pa€s"])
def test_password_is_sent_as_utf8(open_with, password):
    assert open_with(f"app:{quote(password)}@localhost", b"").password == password.encode()
    content = f"[client]\npassword={password}".encode()
    assert open_with("localhost", content).password == password.encode()


def test_option_file_may_have_what_the_servers_client_accepts(open_with):
    content = (
        b"!includedir /etc/mysql/conf.d/\r\n# J\xfcrgen\n[client]\nuser=old\ncompress\n  user = app\n"
        b"[mysqldump]\nuser=dump\n[client]\npassword='a #%b'\nbind_address=127.0.0.1\n"
    )
    made = open_with("localhost", content)
    assert (made.user, made.password, made.bind_address) == ("app", b"a #%b", "127.0.0.1")


def test_option_file_can_require_tls(open_with):
    assert not open_with("localhost", b"[client]")._ssl_required
    assert open_with("localhost", b"[client]\nssl_cipher=HIGH")._ssl_required


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (None, "cannot be read"),
        (b"\npassword=hunter2", "malformed at line 2"),
        (b"[client]\n\n=hunter2", "malformed at line 3"),
        (b"[client]\nport=mysql", "has the port 'mysql'"),
        (b"[client]\nport=99999", "has the port '99999'"),
    ],
)
def test_unusable_option_file_is_refused_without_showing_the_password(open_with, content, problem):
    with pytest.raises(ConfigError, match=problem) as caught:
        open_with("localhost", content)
    assert "hunter2" not in str(caught.value)
