"""A machine with several calls, of which a credential may allow only some."""

from mosaik import Machine, PermissionDenied, TaskRun, command, query, task


@task
async def notify(run: TaskRun) -> None:
    pass


class Shop(Machine, name="shop", tasks=[notify]):
    orders: int = 0
    refunds: int = 0

    @command
    def place(self) -> int:
        self.orders += 1
        self.emit("placed")
        return self.orders

    @command(name="refund")
    def pay_back(self) -> None:
        self.refunds += 1

    @query
    def count(self) -> int:
        return self.orders

    @query
    def whoami(self) -> str | None:
        return self.context.caller

    @query
    def takings(self) -> int:
        if self.context.caller not in (None, "office"):
            raise PermissionDenied("only for the office")
        return self.orders - self.refunds

    @query
    def refunded(self) -> int:
        return self.refunds
