"""mosaik without ``await``, for web workers, task queues and scripts.

Each class wraps the asynchronous class of the same name, which runs on an event loop in a background
thread. Arguments, results and errors are the same. The extra ``uvloop`` makes the calls cheaper.

### Differences from the asynchronous API

* Any number of threads may share a handle. A thread has only one call in flight, so for throughput use
  several threads or ``execute_many``.
* Methods that wait take a timeout, in place of `asyncio.timeout`: ``group.when(timeout=...)``,
  ``lease.lost(timeout)``, ``watch.poll(timeout)``, ``cell.wait(timeout)`` and
  ``consumer.recv(timeout=...)``.
* An embedded state machine runs on the background thread, and so do the predicates and ``on_gap`` functions
  of streams. They must not block. A blocking call from that thread raises `ConfigError`.
* If the background thread is blocked or has ended, a call ends at most two seconds after its timeout. A call
  without a timeout gives up after that thread has been blocked for 30 seconds.
* ``Group.bonds`` and ``while_leader``, and ``Network.discovery``, ``transport`` and ``register`` have no
  blocking form. Reach them through `Network.run`.

### After a fork

| Created before the fork | In the child process |
|---|---|
| `Client`, and a `KV`, `Lock` or `Election` on it | Works, with its own connection and session. |
| A lease | Is not held. Releasing it does nothing, so the parent keeps its lock. |
| A watch | Raises `ConfigError`. Start a new watch. |
| `Network`, its groups, streams and collections | Raise `ConfigError`. Use a `Client`. |
| An asynchronous `Client` that has been used | Raises `ConfigError`. Create it after the fork. |

No handle can be pickled, so a worker that `multiprocessing` starts with ``forkserver`` or ``spawn`` must
create its own `Client`.

The background thread starts at the first call to mosaik. Python emits a `DeprecationWarning` when a process
with threads forks, so make no call before the fork if you can.

uWSGI forks without telling Python, which is not safe while another thread is running. If you call mosaik
before uWSGI forks, set uWSGI's option ``py-call-uwsgi-fork-hooks`` or ``lazy-apps``.

### gevent

A `Client` works in a program that calls ``gevent.monkey.patch_all()`` before its first call to mosaik. A call
blocks only its own greenlet, and ``gevent.Timeout`` interrupts it as Ctrl-C does. Greenlets may share a
`Client` and a `Lock`. Such a process cannot embed a node, and cannot use mDNS. eventlet is not supported.

### Interrupts and exit

Ctrl-C interrupts any call, and so does an exception from a signal handler, such as Celery's soft time limit.
That leaves no lock or waiter behind. But an interrupted command may still be applied, and an interrupted
``recv`` may have consumed an item.

When the interpreter exits, mosaik releases the leases, and closes the clients and nodes that are still open.
A lock stays held until its TTL expires in these cases:

* Its holder is a daemon thread or a greenlet that is still running, and so may still be using the lock.
* Its client was closed first.
* The process ends without running its exit handlers, because of a signal or `os._exit`. The workers of
  `multiprocessing` end in this way. To exit cleanly on SIGTERM, install a handler that calls `sys.exit`.

### The switch interval

Once your threads have kept the interpreter lock from the background thread for half a second, mosaik sets
Python's switch interval to 0.2 ms, and if that is not enough, to 0.02 ms. It logs a warning, and does not
change the interval back. Set ``MOSAIK_KEEP_SWITCH_INTERVAL=1`` to forbid the change. The asynchronous API
never changes the interval.

A starved thread can shorten the interval only when it next gets the lock. That may take seconds, and cause an
election. So if you expect threads that compute, call ``sys.setswitchinterval(0.0002)`` at the start.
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
