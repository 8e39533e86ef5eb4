"""Loads `convoy_worker` from the source tree, beside the compiled module of the latest build."""

import importlib
import importlib.machinery
import importlib.util
import linecache
import os
import runpy
import sys
from pathlib import Path

import pytest

CRATE = Path(__file__).parents[2]
ROOT = CRATE.parents[1]


def sources():
    """The source of each module by its name, as `build.rs` lists them."""
    found = {}
    for file in sorted((CRATE / "convoy_worker").rglob("[!.]*.py")):
        name = ".".join(file.relative_to(CRATE).with_suffix("").parts)
        found[name.removesuffix(".__init__")] = file.read_text()
    return found


def load():
    """Uses the worker's own importer, so that the modules have the file names of a real job."""
    library = Path(os.environ.get("CONVOY_BIN_DIR", ROOT / "target/ci"), "libconvoy_python.so")
    if not library.exists():
        raise pytest.UsageError(f"{library} is missing: run `cargo xtask test python` once")
    spec = importlib.util.spec_from_file_location("convoy_native", library)
    native = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(native)
    modules = sources()
    runpy.run_path(CRATE / "importer.py")["install"](native, modules)
    for name, source in modules.items():
        # This lets tracebacks show the lines.
        linecache.cache[f"<{name}>"] = (len(source), None, source.splitlines(True), f"<{name}>")
    # Tests run in forks, and would each import these again.
    for name in ("convoy_worker.interface", "torch._dynamo", "torch._inductor.config"):
        importlib.import_module(name)
    # The same goes for the lists of installed packages.
    for folder in sys.path:
        sys.modules["convoy_worker.script.sources"].installed_in(os.path.abspath(folder))
