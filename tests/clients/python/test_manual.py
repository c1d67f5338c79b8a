"""The programs in docs/guides/clients.md work as they stand there."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

MANUAL = Path(__file__).parents[3] / "docs" / "guides" / "clients.md"
PROGRAMS = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)


@pytest.mark.parametrize("program", PROGRAMS, ids=["client", "dbapi", "sqlalchemy"])
def test_the_program_works(program: str, addresses: list[str], database: str) -> None:
    for number, address in enumerate(addresses):
        program = program.replace(f"127.0.0.1:{9001 + number}", address)
    program = re.sub(r'(database="|/)app"', rf'\g<1>{database}"', program)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert re.fullmatch(r"\D*[12]\D*\n", done.stdout)
