"""etcd's Auth service. A group stores no users or roles, because a credential states its own rights."""

from mosaik._util.secret_file import CREDENTIAL_PREFIX
from mosaik.etcd.call import Rpc
from mosaik.etcd.encoding import Fields
from mosaik.etcd.messages import Message
from mosaik.etcd.status import Code, StatusError
from mosaik.etcd.store import Store


async def serve_authenticate(store: Store, call: Rpc, request: Message) -> Fields:
    """Answer etcd's Authenticate call: check the user and password, and return a token for later calls.

    This needs no quorum, because a token is checked again whenever it is used.
    """
    if not (call.client.needs_password or CREDENTIAL_PREFIX in request.password):
        # Clients that still have a password of an etcd continue without it after this error.
        raise StatusError(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
    login = store.passwords.log_in(request.name, request.password)
    store.set_login(call.client, login)
    return {"header": store.header(), "token": login.proof.decode()}


async def serve_auth_status(store: Store, call: Rpc, request: Message) -> Fields:
    """Answer etcd's AuthStatus call. Authentication counts as enabled if the port uses TLS."""
    return {"header": store.header(), "enabled": call.client.is_remote}


async def serve_list(store: Store, call: Rpc, request: Message) -> Fields:
    """Answer etcd's UserList and RoleList calls with an empty list."""
    store.require_operator(call)
    return {"header": store.header()}
