"""Random chains of edits to a `Machine`, each rolled through three members. `chain` has the theory."""
