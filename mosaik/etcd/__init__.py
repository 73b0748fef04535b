"""The etcd front: serves a node's `KeyValue` group over etcd's v3 protocol, as gRPC and as JSON.

Turn it on with ``Network(..., etcd="127.0.0.1:2379")`` or ``[etcd] listen``. It needs the extra ``etcd``.
"""
