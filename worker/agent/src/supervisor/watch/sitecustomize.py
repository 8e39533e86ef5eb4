"""Python runs this at its start, because a watched command has this folder in its PYTHONPATH. It
starts `observer.py` once the program has imported torch. Until then it loads no other module.

Like the observer, it must work in any Python that torch supports, and without other packages.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

FOLDER = os.path.dirname(__file__)


class TorchFinder:
    """An entry of `sys.meta_path` that leaves the search to the others."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name != "torch":
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                self.observe_after_import(spec)
                return spec
        return None

    def observe_after_import(self, spec: ModuleSpec) -> None:
        # Other kinds of loaders may be shared by many modules.
        if spec.loader is None or getattr(spec.loader, "name", None) != "torch":
            return
        execute = spec.loader.exec_module

        def execute_and_observe(module: ModuleType) -> None:
            execute(module)
            if self in sys.meta_path:
                sys.meta_path.remove(self)
                start_observer()

        vars(spec.loader)["exec_module"] = execute_and_observe


def start_observer() -> None:
    try:
        from importlib import machinery, util

        loader = machinery.SourceFileLoader("convoy_observer", os.path.join(FOLDER, "observer.py"))
        observer = util.module_from_spec(machinery.ModuleSpec(loader.name, loader))
        sys.modules[loader.name] = observer
        loader.exec_module(observer)
        observer.install(FOLDER)
    except Exception as error:  # noqa: BLE001 (the program must run anyway)
        print(f"convoy: this process is not watched: {error!r}", file=sys.stderr)


def run_hidden_sitecustomize() -> None:
    """Runs the module of the same name that Python would have found without this one."""
    sys.path[:] = [entry for entry in sys.path if entry != FOLDER]
    own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ModuleNotFoundError as error:
        if error.name != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, own)


sys.meta_path.insert(0, TorchFinder())
run_hidden_sitecustomize()
