"""The parts of a command or query that are the same for a member and for a client.

* `command_codec` encodes and validates commands, and `importing` submits many in rounds.
* `cells/` reads an argument from the text in a file.
* `results` has the public types, and `encoded_result` has a result that is not yet decoded.
* `key_conflict` builds the error for an idempotency key that was reused for another command.
* `sender_rules` decides how a sender retries its commands.
* `holding` has the reasons why a command waits for the log to record a default value.
* `tracing` creates a call's span, and carries its trace context to the leader.
* `witness` lets the workers on a host confirm the leader.
"""
