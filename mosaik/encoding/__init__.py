"""MessagePack encoding of typed values, and checks that values survive it unchanged."""
