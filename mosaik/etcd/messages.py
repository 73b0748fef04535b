"""The protobuf messages of etcd's v3 API, as in ``pb.PutRequest(key=b"a")``, and the methods that use them.

The classes are built from a table, in a private descriptor pool. Generated code would register etcd's names
in the global pool, where they collide with those of any etcd client that the application imports.

A field is ``TYPE name``. Its number follows the previous one, unless ``=N`` gives it. ``[TYPE]`` is repeated,
``A|B`` is an enum that counts from 0, and fields that are joined by ``or`` form the oneof ``choice``.
"""

from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

#: An instance of a class in `pb`. Type checkers cannot know its fields.
Message = Any

#: The version that the front reports. Clients choose features by it. The tests compare with this version.
ETCD_VERSION: Final = "3.4.23"

_HEADER: Final = "ResponseHeader header"
_ALARM: Final = "uint64 memberID, NONE|NOSPACE|CORRUPT alarm"
_FIELDS: Final = {
    "ResponseHeader": "uint64 cluster_id, uint64 member_id, int64 revision, uint64 raft_term",
    "KeyValue": """bytes key, int64 create_revision, int64 mod_revision, int64 version, bytes value,
        int64 lease""",
    "RangeRequest": """bytes key, bytes range_end, int64 limit, int64 revision,
        NONE|ASCEND|DESCEND sort_order, KEY|VERSION|CREATE|MOD|VALUE sort_target,
        bool serializable, bool keys_only, bool count_only,
        int64 min_mod_revision, int64 max_mod_revision,
        int64 min_create_revision, int64 max_create_revision""",
    "RangeResponse": f"{_HEADER}, [KeyValue] kvs, bool more, int64 count",
    "PutRequest": "bytes key, bytes value, int64 lease, bool prev_kv, bool ignore_value, bool ignore_lease",
    "PutResponse": f"{_HEADER}, KeyValue prev_kv",
    "DeleteRangeRequest": "bytes key, bytes range_end, bool prev_kv",
    "DeleteRangeResponse": f"{_HEADER}, int64 deleted, [KeyValue] prev_kvs",
    "Compare": """EQUAL|GREATER|LESS|NOT_EQUAL result, VERSION|CREATE|MOD|VALUE|LEASE target, bytes key,
        int64 version or int64 create_revision or int64 mod_revision or bytes value or int64 lease,
        bytes range_end=64""",
    "RequestOp": """RangeRequest request_range or PutRequest request_put
        or DeleteRangeRequest request_delete_range or TxnRequest request_txn""",
    "ResponseOp": """RangeResponse response_range or PutResponse response_put
        or DeleteRangeResponse response_delete_range or TxnResponse response_txn""",
    "TxnRequest": "[Compare] compare, [RequestOp] success, [RequestOp] failure",
    "TxnResponse": f"{_HEADER}, bool succeeded, [ResponseOp] responses",
    "CompactionRequest": "int64 revision, bool physical",
    "CompactionResponse": _HEADER,
    "WatchCreateRequest": """bytes key, bytes range_end, int64 start_revision, bool progress_notify,
        [NOPUT|NODELETE] filters, bool prev_kv, int64 watch_id, bool fragment""",
    "WatchCancelRequest": "int64 watch_id",
    "WatchProgressRequest": "",
    "WatchRequest": """WatchCreateRequest create_request or WatchCancelRequest cancel_request
        or WatchProgressRequest progress_request""",
    "Event": "PUT|DELETE type, KeyValue kv, KeyValue prev_kv",
    "WatchResponse": f"""{_HEADER}, int64 watch_id, bool created, bool canceled, int64 compact_revision,
        string cancel_reason, bool fragment, [Event] events=11""",
    "LeaseGrantRequest": "int64 TTL, int64 ID",
    "LeaseGrantResponse": f"{_HEADER}, int64 ID, int64 TTL, string error",
    "LeaseRevokeRequest": "int64 ID",
    "LeaseRevokeResponse": _HEADER,
    "LeaseKeepAliveRequest": "int64 ID",
    "LeaseKeepAliveResponse": f"{_HEADER}, int64 ID, int64 TTL",
    "LeaseTimeToLiveRequest": "int64 ID, bool keys",
    "LeaseTimeToLiveResponse": f"{_HEADER}, int64 ID, int64 TTL, int64 grantedTTL, [bytes] keys",
    "LeaseStatus": "int64 ID",
    "LeaseLeasesRequest": "",
    "LeaseLeasesResponse": f"{_HEADER}, [LeaseStatus] leases",
    "LockRequest": "bytes name, int64 lease",
    "LockResponse": f"{_HEADER}, bytes key",
    "UnlockRequest": "bytes key",
    "UnlockResponse": _HEADER,
    "Member": "uint64 ID, string name, [string] peerURLs, [string] clientURLs, bool isLearner",
    "MemberListRequest": "bool linearizable",
    "MemberListResponse": f"{_HEADER}, [Member] members",
    "StatusRequest": "",
    "StatusResponse": f"""{_HEADER}, string version, int64 dbSize, uint64 leader, uint64 raftIndex,
        uint64 raftTerm, uint64 raftAppliedIndex, [string] errors, int64 dbSizeInUse, bool isLearner""",
    "AlarmMember": _ALARM,
    "AlarmRequest": f"GET|ACTIVATE|DEACTIVATE action, {_ALARM}",
    "AlarmResponse": f"{_HEADER}, [AlarmMember] alarms",
    "HealthRequest": "",
    "HealthResponse": "string health",
}

_Field = descriptor_pb2.FieldDescriptorProto


def _add_field(message: descriptor_pb2.DescriptorProto, definition: str) -> _Field:
    kind, name = definition.split()
    name, _, number = name.partition("=")
    following = message.field[-1].number + 1 if message.field else 1
    label = _Field.LABEL_REPEATED if kind.startswith("[") else _Field.LABEL_OPTIONAL
    field = message.field.add(name=name, number=int(number or following), label=label)
    kind = kind.strip("[]")
    if "|" in kind:
        enum = message.enum_type.add(name=name.title())
        for value, constant in enumerate(kind.split("|")):
            enum.value.add(name=constant, number=value)
        field.type, field.type_name = _Field.TYPE_ENUM, enum.name
    elif kind in _FIELDS:
        field.type, field.type_name = _Field.TYPE_MESSAGE, f".etcd.{kind}"
    else:
        field.type = _Field.Type.Value(f"TYPE_{kind.upper()}")
    return field


def _build_classes() -> dict[str, Any]:
    file = descriptor_pb2.FileDescriptorProto(name="etcd.proto", package="etcd", syntax="proto3")
    for name, fields in _FIELDS.items():
        message = file.message_type.add(name=name)
        for definition in filter(None, fields.split(",")):
            added = [_add_field(message, each) for each in definition.split(" or ")]
            if len(added) > 1:
                message.oneof_decl.add(name="choice")
                for field in added:
                    field.oneof_index = 0
    classes = message_factory.GetMessages([file], descriptor_pool.DescriptorPool())
    return {name: classes[f"etcd.{name}"] for name in _FIELDS}


#: The message classes, by name.
pb: Final[Any] = SimpleNamespace(**_build_classes())


class Method(NamedTuple):
    """A remote procedure. ``routes`` are its paths in the JSON gateway, after ``/v3/``."""

    path: str
    request: Any
    response: Any
    routes: tuple[str, ...]
    is_stream: bool


def _method(name: str, *routes: str, messages: str = "", is_stream: bool = False) -> Method:
    package = "v3lockpb" if name.startswith("Lock/") else "etcdserverpb"
    stem = messages or name.partition("/")[2]
    request, response = getattr(pb, f"{stem}Request"), getattr(pb, f"{stem}Response")
    return Method(f"/{package}.{name}", request, response, routes, is_stream)


#: ``GET /health``, which only the gateway has.
HEALTH: Final = _method("Gateway/Health")
#: The methods that the front serves, by their names, such as "Put".
METHODS: Final = {
    method.path.rpartition("/")[2]: method
    for method in (
        _method("KV/Range", "kv/range"),
        _method("KV/Put", "kv/put"),
        _method("KV/DeleteRange", "kv/deleterange"),
        _method("KV/Txn", "kv/txn"),
        _method("KV/Compact", "kv/compaction", messages="Compaction"),
        _method("Watch/Watch", "watch", is_stream=True),
        _method("Lease/LeaseGrant", "lease/grant"),
        _method("Lease/LeaseRevoke", "lease/revoke", "kv/lease/revoke"),
        _method("Lease/LeaseKeepAlive", "lease/keepalive", is_stream=True),
        _method("Lease/LeaseTimeToLive", "lease/timetolive", "kv/lease/timetolive"),
        _method("Lease/LeaseLeases", "lease/leases", "kv/lease/leases"),
        _method("Lock/Lock", "lock/lock"),
        _method("Lock/Unlock", "lock/unlock"),
        _method("Cluster/MemberList", "cluster/member/list"),
        _method("Maintenance/Status", "maintenance/status"),
        _method("Maintenance/Alarm", "maintenance/alarm"),
    )
}
