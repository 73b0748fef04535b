"""`check_machine`: the search for command sequences that break a state machine."""
