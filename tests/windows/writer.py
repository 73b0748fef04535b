"""A blocking client that increments a counter until it is killed, and reports each acknowledgement."""

import json
import sys
import time

from mosaik import GroupKey
from mosaik.blocking import Client
from mosaik.machines import Counter


def main(network: str, key_file: str, *addresses: str) -> None:
    key = GroupKey.from_file(key_file)
    with Client(network, bootstrap=addresses, key=key, machine=Counter(), timeout=120) as client:
        while True:
            applied = client.execute(Counter.Increment(1))
            print(
                json.dumps({"event": sys.platform, "index": int(applied), "count": applied.result}),
                flush=True,
            )
            time.sleep(0.01)  # Leaves CPU time for the nodes that restart.


if __name__ == "__main__":
    main(*sys.argv[1:])
