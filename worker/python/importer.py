"""An import hook that loads the `convoy_worker` package from sources embedded in the Rust
extension, so that nothing has to be installed in the user's Python environment.
"""

import importlib.abc
import importlib.machinery
import sys
import types


class Importer(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    def __init__(self, sources: dict[str, str]) -> None:
        self.sources = sources

    def find_spec(
        self, name: str, path: object = None, target: object = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name not in self.sources:
            return None
        is_package = any(other.startswith(f"{name}.") for other in self.sources)
        return importlib.machinery.ModuleSpec(name, self, is_package=is_package)

    def exec_module(self, module: types.ModuleType) -> None:
        exec(compile(self.sources[module.__name__], f"<{module.__name__}>", "exec"), vars(module))  # noqa: S102 - the embedded sources


def install(native: types.ModuleType, sources: dict[str, str]) -> None:
    sys.modules["convoy_native"] = native
    # The unit tests have already loaded the package from the source tree.
    if "convoy_worker" not in sys.modules:
        sys.meta_path.insert(0, Importer(sources))
