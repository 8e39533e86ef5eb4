"""Python runs this at its start, because `convoy verify-port` puts its folder into PYTHONPATH."""

import contextlib
import importlib
import sys
from pathlib import Path

FOLDER = Path(__file__).parent


def run_hidden_sitecustomize() -> None:
    """Runs the module of the same name that Python would have found without this one."""
    own = sys.modules.pop(__name__)
    with contextlib.suppress(ModuleNotFoundError):
        importlib.import_module(__name__)
    sys.modules.setdefault(__name__, own)


def record() -> None:
    native = importlib.import_module("convoy_native")
    sys.path.remove(str(FOLDER))
    run_hidden_sitecustomize()
    native.install_package()
    importlib.import_module("convoy_worker.comparison.original").record(FOLDER.parent)


try:
    record()
except Exception as error:
    # Python would only print any other exception, and let the program write its files.
    raise SystemExit(f"error: cannot record this program: {error!r}") from error
