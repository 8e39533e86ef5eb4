"""Finds the versions of Python and of the packages that a script uses. All workers of a job must
have the same versions.
"""

import ast
import functools
import importlib.metadata
import sys
from collections.abc import Iterator
from pathlib import Path

from convoy_worker.script.script import Script

# These packages are always compared, since they affect most samples even if only a library imports
# them.
ALWAYS = ("torch", "numpy", "PIL")
# These packages affect samples too, and are compared if any code has imported them.
IF_LOADED = ("torchvision", "cv2", "scipy", "timm")
# The distribution names of common packages whose import name differs. This avoids a slow search.
DISTRIBUTIONS = {"PIL": "pillow", "sklearn": "scikit-learn", "yaml": "PyYAML"}

all_distributions = functools.cache(importlib.metadata.packages_distributions)


def versions(script: Script) -> dict[str, str]:
    """Finds the packages from the script's import statements. `sys.modules` would be unreliable,
    because it can differ between nodes, for example if only the first worker downloads weights.
    """
    modules = script.modules()
    imported = {
        name
        for module in modules
        if str(module.__file__).endswith(".py")
        for name in imported_names(Path(str(module.__file__)))
    }
    imported |= sys.modules.keys() & IF_LOADED
    imported -= {
        *sys.stdlib_module_names,
        *ALWAYS,
        *(module.__name__.partition(".")[0] for module in modules),
    }
    version_by_name = {"Python": f"{sys.version_info.major}.{sys.version_info.minor}"}
    for name in [*ALWAYS, *sorted(imported)]:
        version = version_of(name)
        if version:
            # A module's `__version__` need not be a string.
            version_by_name[name] = f"{version}"
    return version_by_name


def imported_names(file: Path) -> Iterator[str]:
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.module.partition(".")[0]


def version_of(name: str) -> str | None:
    try:
        return importlib.metadata.version(DISTRIBUTIONS.get(name, name))
    except importlib.metadata.PackageNotFoundError:
        if name not in ALWAYS and (distributions := all_distributions().get(name)):
            return importlib.metadata.version(min(distributions))
        return getattr(sys.modules.get(name), "__version__", None)
