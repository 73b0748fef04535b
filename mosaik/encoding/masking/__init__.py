"""Hide the secrets in a value before mosaik shows it in a file, a terminal, a browser or a message.

Theory of operation
-------------------
A secret is known by its class, or else by the type that is declared for its position, because nothing stops a
command from assigning a `str` to a field that is declared as `SecretStr`. `masked` walks a value together
with a `Declared`, which describes its declared type, replaces each secret with `MASK`, and leaves out each
field with ``exclude=True``.

There is one walk, and one kind of `Declared` for each source of types. `declared` reads the annotations of
the application's code. `mosaik.machines.machine.inspection.masks` reads the schema in the log, for
tools that lack the application's code.

Only code that shows values calls this package. Commands, queries and watches carry their values unmasked.
"""

from mosaik.encoding.masking.annotated import declared as declared
from mosaik.encoding.masking.annotated import excluded_fields as excluded_fields
from mosaik.encoding.masking.annotated import is_secret_class as is_secret_class
from mosaik.encoding.masking.errors import failed_fields as failed_fields
from mosaik.encoding.masking.errors import masked_error as masked_error
from mosaik.encoding.masking.errors import masked_text as masked_text
from mosaik.encoding.masking.walk import MASK as MASK
from mosaik.encoding.masking.walk import Declared as Declared
from mosaik.encoding.masking.walk import Masked as Masked
from mosaik.encoding.masking.walk import Parts as Parts
from mosaik.encoding.masking.walk import masked as masked
