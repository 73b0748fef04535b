"""The spellings of a database server's URL."""

import traceback

import pytest

from mosaik.errors import ConfigError
from mosaik.storage import StorageURL, open_storage, registry
from mosaik.storage.registry import normal_url
from mosaik.testing.storage import BackendUnderTest
from tests.storage.support import PEER


@pytest.mark.parametrize(
    ("given", "normal"),
    [
        ("postgres://u:a,b@h:1/d", "postgresql://u:a%2Cb@h:1/d"),
        ("postgresql+asyncpg://h/d?ssl=require", "postgresql://h/d?sslmode=require"),
        ("switched+postgresql+psycopg://h/d", "switched+postgresql://h/d"),
        ("postgres://?host=h&port=1&user=u&password=p&dbname=d", "postgresql://u:p@h:1/d"),
        ("postgres://u@/d?host=a:1&host=b:2", "postgresql://u@a:1,b:2/d"),
        ("postgres://DB1,%2FSql,DB2/d", "postgresql://db1,%2FSql,db2/d"),
        ("postgres:///d?host=a,::1&port=1,2", "postgresql://a:1,[::1]:2/d"),
        ("postgres://:1/d?host=/Sql/a:b:c", "postgresql://%2FSql%2Fa%3Ab%3Ac:1/d"),
        ("mysql+mysqldb://h/d?unix_socket=/s", "mariadb://h/d?socket=/s"),
    ],
)
def test_spellings_of_a_server_have_one_normal_url(given: str, normal: str) -> None:
    assert normal_url(given).text(password=True) == normal
    assert normal_url(normal) == normal_url(given)


def test_search_path_names_the_schema() -> None:
    assert normal_url("postgres://h/d?options=-c search_path=App,public").query["schema"] == "app"


def test_plugin_named_like_a_server_keeps_its_urls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "_registered", {"postgres": ["a plugin"]}.get)
    assert normal_url("postgres://h/d").scheme == "postgres"


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("postgres://h/d?options=-csynchronous_commit=off", "remove synchronous_commit"),
        ("postgres://h/d?options=--Synchronous-Commit=local", "remove synchronous_commit"),
        ("postgres://h/d?synchronous_commit=0", "remove synchronous_commit"),
        ("postgres://h/d?target_session_attrs=standby&sslpassword=s3cret", "needs the primary"),
        ("postgres://h/d?port=1,2", "one number for each host"),
        ("postgres://u:1,s3cret/x@h/d?a=b", "malformed"),
        ("postgres://a:x,b/d?a=b", "malformed"),
        ("mysql://h/d?init_command=SET sql_log_bin=0", "init_command"),
        ("mysql://a,b/d?ssl_key_password=s3cret", "several hosts"),
    ],
)
def test_unusable_url_is_refused_without_its_passwords(url: str, message: str) -> None:
    pytest.importorskip("sqlalchemy")
    url += "&password=s3cret"
    with pytest.raises(ConfigError, match=message) as refused:
        open_storage(url, peer=PEER)
    printed = "".join(traceback.format_exception(refused.value))
    assert "s3cret" not in printed + StorageURL.redact(url)


def test_kit_hides_password_in_option() -> None:
    backend = BackendUnderTest("postgres://u:a@h/d?sslpassword=b&store={name}")
    assert backend.redacted_template == "postgres://***@h/d?sslpassword=***&store={name}"
