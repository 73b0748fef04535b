"""The protobuf messages of etcd's v3 API, as in ``pb.PutRequest(key=b"a")``, and the methods that use them.

``messages.proto`` defines them, and ``make messages`` compiles it to the descriptor set ``messages.binpb``.
That is loaded into a private pool. Unlike generated code, it works with every version of protobuf, and adds
nothing to the global pool, which belongs to the application.
"""

from importlib.resources import files
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

#: An instance of a class in `pb`. Type checkers cannot know its fields.
Message = Any

#: The version that the front reports. Clients choose features by it. The tests compare with this version.
ETCD_VERSION: Final = "3.4.23"


def _load_classes() -> dict[str, Any]:
    compiled = files("mosaik.etcd").joinpath("messages.binpb").read_bytes()
    descriptors = descriptor_pb2.FileDescriptorSet.FromString(compiled)
    classes = message_factory.GetMessages(descriptors.file, descriptor_pool.DescriptorPool())
    return {cls.__name__: cls for cls in classes.values()}


#: The message classes, by name.
pb: Final[Any] = SimpleNamespace(**_load_classes())


class Method(NamedTuple):
    """One method of etcd's API, with its gRPC path and the classes of its request and response.

    ``routes`` are its paths in the JSON gateway, after ``/v3/``. If ``is_open_ended`` is true, a call may
    wait for ever although the client has sent everything, as a watch does.
    """

    path: str
    request: Any
    response: Any
    routes: tuple[str, ...]
    is_stream: bool = False
    is_open_ended: bool = False


_PACKAGES: Final = {"Lock": "v3lockpb", "Health": "grpc.health.v1"}


def _method(name: str, *routes: str, messages: str = "", **kind: bool) -> Method:
    package = _PACKAGES.get(name.partition("/")[0], "etcdserverpb")
    stem = messages or name.partition("/")[2]
    request, response = getattr(pb, f"{stem}Request"), getattr(pb, f"{stem}Response")
    return Method(f"/{package}.{name}", request, response, routes, **kind)


#: ``GET /health``, which only the gateway has.
HEALTH: Final = _method("Gateway/Health")
#: The health service, which only gRPC has.
HEALTH_CHECK: Final = _method("Health/Check", messages="HealthCheck")
HEALTH_WATCH: Final = _method(
    "Health/Watch", messages="HealthCheck", is_stream=True, is_open_ended=True
)
#: The methods that the front serves, by their names, such as "Put".
METHODS: Final = {
    method.path.rpartition("/")[2]: method
    for method in (
        _method("KV/Range", "kv/range"),
        _method("KV/Put", "kv/put"),
        _method("KV/DeleteRange", "kv/deleterange"),
        _method("KV/Txn", "kv/txn"),
        _method("KV/Compact", "kv/compaction", messages="Compaction"),
        _method("Watch/Watch", "watch", is_stream=True, is_open_ended=True),
        _method("Lease/LeaseGrant", "lease/grant"),
        _method("Lease/LeaseRevoke", "lease/revoke", "kv/lease/revoke"),
        _method("Lease/LeaseKeepAlive", "lease/keepalive", is_stream=True),
        _method("Lease/LeaseTimeToLive", "lease/timetolive", "kv/lease/timetolive"),
        _method("Lease/LeaseLeases", "lease/leases", "kv/lease/leases"),
        _method("Lock/Lock", "lock/lock", is_open_ended=True),
        _method("Lock/Unlock", "lock/unlock"),
        _method("Cluster/MemberList", "cluster/member/list"),
        _method("Maintenance/Status", "maintenance/status"),
        _method("Maintenance/Alarm", "maintenance/alarm"),
        _method("Maintenance/Defragment", "maintenance/defragment"),
        _method("Maintenance/Hash"),
        _method("Maintenance/HashKV", "maintenance/hash", "maintenance/hashkv"),
        _method("Maintenance/MoveLeader", "maintenance/transfer-leadership"),
        _method("Auth/Authenticate", "auth/authenticate"),
        _method("Auth/AuthStatus", "auth/status"),
        _method("Auth/UserList", "auth/user/list", messages="AuthUserList"),
        _method("Auth/RoleList", "auth/role/list", messages="AuthRoleList"),
    )
}
