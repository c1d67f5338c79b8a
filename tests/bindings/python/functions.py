"""The functions of the cluster that the tests share."""

import ringlite

used_by_callbacks: list[ringlite.Connection] = []


class Product:
    def __init__(self) -> None:
        self.value = 1

    def step(self, value: int) -> None:
        self.value *= value

    def finalize(self) -> int:
        return self.value


class Reentrant(Product):
    def finalize(self) -> int:
        used_by_callbacks[-1].close()
        return 0


FUNCTIONS: list[ringlite.Function | ringlite.Aggregate | ringlite.Collation] = [
    ringlite.Function("title", 1, str.title, deterministic=True),
    ringlite.Function("last", -1, lambda *values: values[-1]),
    ringlite.Function("reenter", 0, lambda: used_by_callbacks[-1].execute("SELECT 1")),
    ringlite.Aggregate("product", 1, Product),
    ringlite.Aggregate("reentrant", 1, Reentrant),
    ringlite.Collation("by_length", lambda a, b: len(a) - len(b)),
]
