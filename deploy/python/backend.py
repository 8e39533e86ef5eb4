"""What pip calls to build Convoy from its source (PEP 517)."""
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path


class UnsupportedOperation(Exception):
    """Tells a frontend to build the wheel straight from the tree."""


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    raise UnsupportedOperation("Convoy has no source distribution (sdist); build a wheel from its repository instead")


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    # pip's isolation would hide pip itself, which fetches libtorch.
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "PYTHONNOUSERSITE")}
    folders = [Path(sys.executable).parent, Path(os.environ.get("CARGO_HOME", "~/.cargo")).expanduser() / "bin"]
    environment["PATH"] = os.pathsep.join([str(folders[0]), os.environ.get("PATH", os.defpath), str(folders[1])])
    for program, cure in (("cargo", "install Rust from https://rustup.rs"), ("cc", "apt-get install g++")):
        if not shutil.which(program, path=environment["PATH"]):
            sys.exit(f"error: building Convoy needs {program}, which was not found. Either install it ({cure}) or use a prebuilt wheel of Convoy")
    with tempfile.TemporaryDirectory() as folder:
        if subprocess.call(["cargo", "xtask", "dist", "--wheel-only", "--system-compiler", "--out", folder, "--for-python", sys.executable], env=environment):
            sys.exit("error: `cargo xtask dist` failed; the lines above say why")
        (wheel,) = Path(folder).glob("*.whl")
        shutil.copy(wheel, wheel_directory)
        return wheel.name
