"""Adds the native module to the wheel, and sets the wheel's platform tag."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def build(repository: Path) -> Path:
    options = "--release --locked --package ringlite-python --crate-type cdylib"
    subprocess.check_call(["cargo", "rustc", *options.split()], cwd=repository)
    target = repository / os.environ.get("CARGO_TARGET_DIR", "target")
    return target / "release" / "libringlite_python.so"


def elf_fact(repository: Path, fact: str, module: Path) -> str:
    script = repository / "engine/packages/elf.sh"
    return subprocess.check_output([script, fact, module], text=True).strip()


class NativeModule(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        repository = Path(self.root).parents[1]
        if not shutil.which("cargo"):
            raise RuntimeError("building ringlite needs Rust (https://rustup.rs) and a C compiler")
        given = os.environ.get("NATIVE_MODULE")
        module = Path(given) if given else build(repository)
        # The directory lives as long as this hook, which outlasts the writing of the wheel.
        self.work = tempfile.TemporaryDirectory()
        stripped = Path(self.work.name, "module.so")
        strip = os.environ.get("STRIP") or elf_fact(repository, "strip", module)
        subprocess.check_call([strip, "--strip-unneeded", "-o", stripped, module])
        build_data["force_include"][str(stripped)] = "ringlite/_native.abi3.so"
        notices = Path(self.work.name, "notices")
        script = repository / "engine/packages/notices.sh"
        target = elf_fact(repository, "target", module)
        notices.write_bytes(subprocess.check_output([script, "ringlite-python", target]))
        build_data["extra_metadata"][str(notices)] = "THIRD-PARTY-NOTICES"
        glibc = elf_fact(repository, "glibc", module).replace(".", "_")
        machine = elf_fact(repository, "machine", module)
        build_data["tag"] = f"cp314-abi3-manylinux_{glibc}_{machine}"
        build_data["pure_python"] = False
