"""The sequential specification of one key of the `KeyValue` machine."""

from collections.abc import Hashable
from typing import Any, cast

from mosaik.machines.key_value import Compare, Delete, Get, Item, Put, Transaction
from mosaik.machines.key_value.requests import swap
from mosaik.testing.linearizability import ILLEGAL, UNKNOWN


class KeyValueModel:
    """A `Model` of one key of a `KeyValue` store. The state is the value, or None if it is absent.

    The inputs are `Get`, `Put`, `Delete` and the transactions that `compare_and_swap` returns. The
    outputs are the results of the machine, or of the methods of `mosaik.coordination.KV`. The output
    of a `Get` may also be the bare value. Revisions are not checked, and keys that expire are not
    supported.
    """

    @staticmethod
    def compare_and_swap(key: str, expected: bytes | None, value: bytes | None) -> Transaction:
        """Return the input that stands for `KV.compare_and_swap` with these arguments."""
        change = Delete(key) if value is None else Put(key, value)
        return swap(expected, change)

    @staticmethod
    def key_of(input: Get | Put | Delete | Transaction) -> str:
        """Return the key of an input. Pass this function to a `Recorder`."""
        return (
            KeyValueModel.key_of(cast("Put", input.then[0]))
            if isinstance(input, Transaction)
            else input.key
        )

    def initial(self, key: Hashable) -> Any:
        """Return None, because every key starts absent."""
        del key

    def step(self, state: bytes | None, input: Any, output: Any) -> Any:
        """Return the next state, or `ILLEGAL`. See `Model.step`."""
        match input:
            case Get():
                after = state
                is_legal = state == (output.value if isinstance(output, Item) else output)
            case Put(ttl=None, lease=0, keep_value=False, keep_lease=False):
                after, is_legal = input.value, True
            case Delete(end=""):
                after, is_legal = None, output == (state is not None)
            case Transaction(
                when=[Compare(operand=operand)], then=[Put() | Delete() as change]
            ) if input == swap(expected := operand if isinstance(operand, bytes) else None, change):
                after = self.step(state, change, UNKNOWN) if state == expected else state
                is_legal = (state == expected) == bool(output)
            case _:
                raise TypeError(f"{input!r} is not an operation on one key without a TTL or lease")
        return after if is_legal or output is UNKNOWN else ILLEGAL
