"""The formats in which earlier releases wrote a built-in store, and the one-way migration from them."""
