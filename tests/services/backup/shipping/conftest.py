import pytest

from tests.services.backup.shipping.remote import SHIPPING, Remote
from tests.support.members import Members


@pytest.fixture
def remote(members: Members, monkeypatch: pytest.MonkeyPatch) -> Remote:
    """The bucket to which all members of the test ship."""
    remote = Remote()
    monkeypatch.setattr("mosaik.storage.backup.bucket.bucket.open_bucket", remote.open)
    members.defaults.update(SHIPPING)
    return remote
