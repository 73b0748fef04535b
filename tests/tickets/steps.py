"""The setting ``steps`` for members whose group requires tickets."""

from collections.abc import Callable

from mosaik.groups.builder import KeyStage
from mosaik.tickets import TicketValidator


def requiring(validator: TicketValidator) -> Callable[[KeyStage], KeyStage]:
    return lambda builder: builder.require_ticket(validator)
