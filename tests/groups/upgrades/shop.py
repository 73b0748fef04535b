"""The source of a machine, and the unmarked edits of its next release. See `release`."""

SOURCE = """
class Request(BaseModel):
    name: str
    size: int = 1
class Shop(Machine, name="shop"):
    calls: list[str] = []
    @command
    def put(self, request: Request, kind: Literal["plain"] = "plain") -> str:
        self.calls.append(request.name + suffix(locals()))
        return self.calls[-1]
    @command
    def later(self, name: str, is_urgent: bool) -> None:
        options = {"urgent": True} if is_urgent else {}
        self.schedule(Shop.put(Request(name=name), **options), after=60, key=name)
    @command
    def clear(self) -> None:
        self.calls.clear()
    @query
    def everything(self) -> list[str]:
        return self.calls
    @query
    def speed(self) -> Literal["slow"]:
        return "slow"
def suffix(arguments):
    return "!" if arguments.get("urgent") else ""
def put(name, **options):
    return Shop.put(Request(name=name), **options)
"""
EDITS = [
    ('["plain"] = "plain"', '["plain", "gift"] = "plain", urgent: bool = False'),
    ("    size: int", "    note: str = ''\n    size: int"),
    ("def clear", "def empty"),
    ("everything(self)", "everything(self, start: int = 0)"),
    ('["slow"]:\n        return "slow"', '["slow", "fast"]:\n        return "fast"'),
    (
        "def suffix",
        "    @query\n    def count(self) -> int:\n        return len(self.calls)\ndef suffix",
    ),
]
