"""Opens a `Storage` or an `AsyncStorage`, and adapts it to `Engine`, mosaik's internal database interface."""
