"""The replicated side of the collections: their contents, their commands and the state machine."""
