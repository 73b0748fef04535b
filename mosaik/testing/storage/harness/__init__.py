"""Machinery for the rules that trace system calls, simulate power failures and corrupt files.

`strace` records a worker's system calls, and `replay` turns them into the `disk` model.
`crash_states` chooses which post-crash file trees to check, and `reopen` opens the store on each.
`corruption` modifies the files of a store and classifies the store's reaction.
"""
