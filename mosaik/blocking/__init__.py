"""mosaik without ``await``, for web workers, task queues and scripts.

Each class wraps the asynchronous class of the same name, which runs on an event loop in a background
thread. Arguments, results and errors are the same. In addition:

* Any number of threads may share a handle.
* A `Client`, and a `KV`, `Lock` or `Election` on it, can be created before a fork and used on both
  sides. Nodes, leases and watches stay with the parent; the child gets `ConfigError` or `LeaseLost`.
* Ctrl-C interrupts a call, and leaves no lock or waiter behind. An interrupted command may still be
  applied.
* A call ends by its timeout even if the background thread is blocked or has ended. A call without a
  timeout gives up after that thread has been blocked for 30 seconds.
* When the interpreter exits, leases are released, and clients and nodes are closed.
* A call from mosaik's own thread, as from a state machine, raises `ConfigError`.
"""

from mosaik.blocking.client import Client
from mosaik.blocking.collections import (
    Cell,
    CellReader,
    Collection,
    CollectionWhen,
    Dict,
    DictReader,
    Once,
    OnceReader,
    PriorityQueue,
    PriorityQueueReader,
    Set,
    SetReader,
    Vec,
    VecReader,
)
from mosaik.blocking.coordination import KV, Election, Lease, Lock, LockLease, Watch, watch
from mosaik.blocking.group import Group, Tasks, Timers, When
from mosaik.blocking.network import Network
from mosaik.blocking.streams import Consumer, Producer
from mosaik.blocking.tasks import TaskRun

__all__ = [
    "KV",
    "Cell",
    "CellReader",
    "Client",
    "Collection",
    "CollectionWhen",
    "Consumer",
    "Election",
    "Group",
    "Lease",
    "Lock",
    "LockLease",
    "Dict",
    "DictReader",
    "Network",
    "Once",
    "OnceReader",
    "PriorityQueue",
    "PriorityQueueReader",
    "Producer",
    "Set",
    "SetReader",
    "TaskRun",
    "Tasks",
    "Timers",
    "Vec",
    "VecReader",
    "Watch",
    "When",
    "watch",
]
