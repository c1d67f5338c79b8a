"""Values round-trip bit for bit, on the leader and on a follower."""

import math
import random
import struct

import ringlite


def test_every_value_round_trips(db: ringlite.Connection) -> None:
    generator = random.Random(1)
    values: list[object] = [None, 0, -(2**63), 2**63 - 1, 2**53 + 1]
    values += [-0.0, 5e-324, math.inf, -math.inf, 0.1 + 0.2, 3.0]
    values += ["", "\0", "a\0b", "1234567\0", "\r\n'\"\\", "\U0010ffff", b"", b"a\0\xff"]
    for _ in range(50):
        [real] = struct.unpack("d", generator.randbytes(8))
        values.append(None if math.isnan(real) else real)
        values.append("".join(generator.choices("\0\r\na\u20ac\U0001f600", k=9)))
        values.append(generator.randbytes(generator.randrange(12)))
    with db:
        db.executemany("INSERT INTO t VALUES (?, ?)", enumerate(values))
    found = [value for (value,) in db.execute("SELECT name FROM t ORDER BY id")]
    # repr distinguishes -0.0 from 0.0, and 3.0 from 3.
    assert list(map(repr, found)) == list(map(repr, values))
