import pytest
from mosaik_storage_mongodb import MongoStore


@pytest.mark.parametrize("url", ["mongodb://a:1,b:2/app", "mongodb+srv://u:p%40@db.example/app"])
def test_connection_string_reaches_the_driver(url: str) -> None:
    store = MongoStore(url, collection="raft", timeoutMS="5")
    assert store.url == f"{url}?timeoutMS=5"
