"""pip installs the package from the repository. NATIVE_MODULE spares it the compilation."""

import subprocess
import sys
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).resolve().parents[3]


@pytest.mark.parametrize(
    "source",
    [f"{REPOSITORY}/engine/python", f"git+{REPOSITORY.as_uri()}#subdirectory=engine/python"],
    ids=["checkout", "git"],
)
def test_pip_installs_the_package_with_its_notices(source: str, tmp_path: Path) -> None:
    options = ["--quiet", "--no-index", "--no-build-isolation", f"--target={tmp_path}"]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, source], check=True)
    program = "import ringlite; print(ringlite.__file__)"
    imported = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert imported.startswith(str(tmp_path))
    [notices] = tmp_path.glob("ringlite-*.dist-info/**/THIRD-PARTY-NOTICES")
    assert "rusqlite" in notices.read_text()
