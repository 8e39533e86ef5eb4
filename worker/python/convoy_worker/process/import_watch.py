"""Runs code once a module has been imported. A library takes seconds to import, so Convoy patches
it only if the script uses it.
"""

import sys
import types
from collections.abc import Callable, Collection, Sequence
from importlib import machinery


class ImportWatch:
    """A finder for `sys.meta_path`. Two watches must not name the same module."""

    def __init__(self, modules: Collection[str], on_import: Callable[[str], None]) -> None:
        self.modules = modules
        self.on_import = on_import

    def start(self) -> None:
        """Also calls `on_import` for the modules that are already imported."""
        sys.meta_path.insert(0, self)
        for name in self.modules:
            if name in sys.modules:
                self.on_import(name)

    def stop(self) -> None:
        sys.meta_path.remove(self)

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: object = None, /
    ) -> machinery.ModuleSpec | None:
        if name not in self.modules:
            return None
        spec = machinery.PathFinder.find_spec(name, path)
        if spec and spec.loader:
            execute = spec.loader.exec_module

            def execute_and_report(module: types.ModuleType) -> None:
                execute(module)
                self.on_import(name)

            vars(spec.loader)["exec_module"] = execute_and_report
        return spec
