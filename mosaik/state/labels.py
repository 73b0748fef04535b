"""Spells the recorded types with the names that the code has, in place of the stored ones."""

from mosaik.schema.model import Container, Field, Index, Schema, spell, tag_of
from mosaik.schema.renames import renamed_schema


def describe_types(schema: Schema) -> dict[str, str]:
    """Return the type of each attribute by its stored name."""
    labels = {tag: cls.label for tag, cls in schema.classes.items() if cls.label}
    types: dict[str, str] = {}
    for name, attribute in renamed_schema(schema, labels).attributes.items():
        types[name] = spell(attribute.type)
        # The type of an attribute says "dict" for each kind of it.
        if attribute.options and types[name].startswith("dict["):
            types[name] = attribute.options.kind + types[name].removeprefix("dict")
        if attribute.index is not None:
            types[name] += f", {_labelled(schema, attribute.index)}"
    return types


def _labelled(schema: Schema, index: Index) -> Index:
    source = schema.attributes.get(index.source, Field())
    rows = [it for of in source.type if isinstance(of, Container) for it in of.arguments[-1]]
    classes = [schema.classes[tag] for tag in map(tag_of, rows) if tag in schema.classes]
    labels = {name: field.label for cls in classes for name, field in cls.fields.items()}
    fields = tuple(labels.get(name) or name for name in index.fields)
    return Index(source.label or index.source, fields, index.is_unique)
