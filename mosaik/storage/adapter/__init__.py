"""The framework's side of `Storage` and `AsyncStorage`: opening a store, and running it as an `Engine`."""
