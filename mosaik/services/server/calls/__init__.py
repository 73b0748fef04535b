"""The parts of a `ClientConnection`, which serve the calls of one client.

- Each kind of call has a part: `commands`, `urgent` commands, `queries` and `events`. Every command passes
  the `checker`.
- The parts queue their work in `steps`, and put their replies into the `outbox`.
- `served` has the objects that all connections of a group share.
"""
