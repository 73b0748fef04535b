"""What a member and its callers both know. Nothing here needs a replica.

Each entry imports only those below it.

* `operators/` has the requests of an operator, and `clients/` the messages of a client.
* `reports/` has what a member reports about itself and its group.
* `calls/` has the commands, results and rules of a call, and `identity/` a group's key, parameters and
  credentials.
* `versions` lists the versions of the protocol.
"""
