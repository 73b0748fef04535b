"""The backend for user-written `Storage` classes: an adapter to `Engine`, and the plugin that opens them."""
