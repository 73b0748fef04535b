"""Keep encoded commands and queries valid when the code of a `Machine` changes their arguments."""
