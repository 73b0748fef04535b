"""The differential test: mosaik must answer generated requests as etcd does.

`workload` generates requests, with the replies of etcd as its only knowledge of the store. The requests and
the replies form a transcript, which is then replayed against mosaik. `endpoint` sends a request over gRPC or
through the JSON gateway. It shares no code and no message definition with mosaik. `normal_form` has
what is not compared, and `workload` marks each request that it avoids as a known difference.
"""
