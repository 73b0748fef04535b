"""The results and traces of a call, which are the same for a member and for a client.

`results` has the public types, `encoded_result` a result that is not yet decoded, `key_conflict` the message
for a reused idempotency key, `holding` the reasons for a held command, and `tracing` the span.
"""
