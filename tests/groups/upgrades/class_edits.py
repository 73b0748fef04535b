"""Edits that add a class to a release."""

from tests.groups.upgrades.releases import Edit, attribute


def declared(line: str) -> Edit:
    return "class Plan", f"{line}\n\nclass Plan"


def with_class(text: str, line: str) -> tuple[Edit, Edit]:
    return ("class Shop(", f"{text}\n\nclass Shop("), attribute(line)


def status(owner: str, *members: str) -> tuple[Edit, Edit]:
    body = "; ".join(f"{name} = {name!r}" for name in members)
    text = f"class {owner}:\n    class Status(Enum): {body}"
    return with_class(text, f"of_{owner}: dict[str, {owner}.Status] = {{}}")
