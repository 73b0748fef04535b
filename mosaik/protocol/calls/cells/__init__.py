"""Read a text, as a person or a spreadsheet writes it, as a value of a declared type; see `reader`."""
