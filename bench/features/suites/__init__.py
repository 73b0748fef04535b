"""Each suite sets up one situation, and yields its rows."""
