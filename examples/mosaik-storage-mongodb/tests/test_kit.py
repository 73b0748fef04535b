from replica_set import ReplicaSet

from mosaik.testing.storage import BackendOnServer, Guarantee, StorageConformance

URL = "mongodb://{host}:{port}/test?replicaSet=test&collection={name}"


class TestMongoStore(StorageConformance):
    backend = BackendOnServer(URL, ReplicaSet(1))
    # A kill verifies none of these.
    waive = (Guarantee.POWER_SAFE, Guarantee.SYNC_FAILURE_SAFE, Guarantee.CORRUPTION_DETECTING)
