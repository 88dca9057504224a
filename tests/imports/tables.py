"""Seeded tables with the cells that are hard to write as text."""

import random
from dataclasses import dataclass

WORDS = ["Ada", "Bo Lee", "Zoë", "東京", "Привет", "مرحبا", "😀", "O'Neil", "NULL", "total", "id", "007", "1e5", " x "]
SPECIAL = [
    *["", "Smith, John", "a;b", "a|b", "a\tb", "one\ntwo", "one\r\ntwo", "end\n", "\n\nstart"],
    *['5" disk', 'say "hi"', '"Hi" she said', '"quoted"', '"', "C:\\Users\\bo"],
]
KEYS = ["total", "XL", "X", "sum", "007", "38", "40", "Zoë", "東京", "a b", "x,y"]


@dataclass
class Table:
    names: list[str]
    rows: list[list[str | None]]


def generate(seed):
    """Returns a table with the key column `id`, the numbers `price`, and up to three columns of text."""
    rng = random.Random(seed)
    names = ["id", "price", *rng.sample(["name", "note", "zip code", "größe"], rng.randint(0, 3))]
    rng.shuffle(names)
    count = rng.randint(1, 11)
    keys = rng.sample(KEYS, count) if rng.random() < 0.4 else [str(number + 1) for number in range(count)]
    # Few kinds in each table, so that some tables barely show how they were written.
    special = rng.sample(SPECIAL, rng.randint(1, 6))

    def cell(name, key):
        if name == "id":
            return key
        if rng.random() < 0.15:
            return None
        if name == "price":
            return f"{rng.uniform(-20, 999):.{rng.randint(0, 3)}f}"
        return rng.choice(special if rng.random() < 0.4 else WORDS)

    return Table(names, [[cell(name, key) for name in names] for key in keys])


def without_separators(table):
    """Returns the table without the characters that a format without quotes cannot hold."""
    spaces = str.maketrans("\r\n\t|", "    ")
    return Table(table.names, [[cell and cell.translate(spaces) for cell in row] for row in table.rows])
