"""What callers on this node wait for: commands, strong queries, and changes of leader or members.

`owner` has one method per kind of request, and connects the rest to the core and the machine.

A command is encoded (`command_codec`) and joins a `submission`, if the `accounts` have memory for it. It
waits in the `queue`, whose `lanes` take turns. `batching` decides when it is sent, and `outcomes` what became
of it. On the leader, the commands of other members wait in `forwarding`.
`reads` serves strong queries. `watch_starts` keeps commands from overtaking the start of a watch.
"""
