"""Puts the native module into the wheel, and names the machines that it runs on."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def output_of(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, env=os.environ | {"LC_ALL": "C"})


def build(repository: Path) -> Path:
    options = "--release --locked --package ringlite-python --crate-type cdylib"
    subprocess.check_call(["cargo", "rustc", *options.split()], cwd=repository)
    target = repository / os.environ.get("CARGO_TARGET_DIR", "target")
    return target / "release" / "libringlite_python.so"


def platform_of(module: Path) -> str:
    """Its processor, and the newest symbol of the C library that it wants."""
    facts = output_of("readelf", "--file-header", "--version-info", module)
    glibc = max(int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", facts))
    return f"manylinux_2_{glibc}_{'aarch64' if 'AArch64' in facts else os.uname().machine}"


class NativeModule(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        repository = Path(self.root).parents[1]
        if not shutil.which("cargo"):
            raise RuntimeError("building ringlite needs Rust (https://rustup.rs) and a C compiler")
        given = os.environ.get("RINGLITE_MODULE")
        module = Path(given) if given else build(repository)
        # It lasts as long as this hook, and so until the wheel is written.
        self.work = tempfile.TemporaryDirectory()
        stripped = Path(self.work.name, "module.so")
        output_of(os.environ.get("STRIP", "strip"), "--strip-unneeded", "-o", stripped, module)
        build_data["force_include"][str(stripped)] = "ringlite/_native.abi3.so"
        notices = Path(self.work.name, "notices")
        script = repository / "engine/packages/notices.sh"
        notices.write_bytes(subprocess.check_output([script, "ringlite-python"]))
        build_data["extra_metadata"][str(notices)] = "THIRD-PARTY-NOTICES"
        build_data["tag"] = f"cp310-abi3-{platform_of(module)}"
        build_data["pure_python"] = False
