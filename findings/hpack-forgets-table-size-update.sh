#!/bin/sh
# hpack 4.2.0: if an encoder's table size is set twice to the same new value, as a peer's repeated SETTINGS frame
# makes h2 do, the next header block lacks the size update of RFC 7541 §4.2. A decoder with that limit refuses it.
# Seen: "once: 3f4582 accepted" and "twice: 82 InvalidTableSizeError".
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q hpack==4.2.0
"$work/venv/bin/python" - <<'PY'
import hpack


def block_after(*sizes):
    encoder, decoder = hpack.Encoder(), hpack.Decoder()
    for size in sizes:
        encoder.header_table_size = decoder.max_allowed_table_size = size
    block = encoder.encode([(":method", "GET")])
    try:
        decoder.decode(block)
    except hpack.HPACKError as error:
        return f"{block.hex()} {type(error).__name__}"
    return f"{block.hex()} accepted"


once, twice = block_after(100), block_after(100, 100)
print(f"once: {once}\ntwice: {twice}")
assert (once, twice) == ("3f4582 accepted", "82 InvalidTableSizeError")
PY
