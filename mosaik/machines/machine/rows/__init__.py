"""The state of a `Machine` as encoded rows. Nothing in this package knows a class of the application."""
