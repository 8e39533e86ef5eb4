"""Reads a script's source before it runs, to save `convoy new` and `convoy validate` time. This
module is loaded before torch is imported.

The script's *prologue* is what it does, in its own file and in the job's modules that it imports,
before the first statement that might change how a library is imported.
"""

import ast
import importlib.util
import os
from collections.abc import Iterator
from pathlib import Path

from convoy_worker.process.job_code import code_folder
from convoy_worker.process.needed_keys import need
from convoy_worker.script.sources import is_installed

# These take long to import, and work the same if they are imported before Convoy patches torch.
# Each process of a check imports other libraries itself, and so sees what they draw at random.
SLOW_LIBRARIES = frozenset(
    {
        "accelerate",
        "albumentations",
        "cv2",
        "datasets",
        "diffusers",
        "evaluate",
        "kornia",
        "lightning",
        "matplotlib",
        "pandas",
        "peft",
        "pytorch_lightning",
        "scipy",
        "seaborn",
        "segmentation_models_pytorch",
        "sklearn",
        "timm",
        "torchaudio",
        "torchmetrics",
        "torchvision",
        "transformers",
    }
)
# A call whose function starts like this does not end the prologue.
HARMLESS_CALLS = ("logging.", "matplotlib.", "os.path.", "Path", "print", "torch.", "warnings.")
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


class Prologue:
    def __init__(self, script: Path) -> None:
        # Where the script's imports look first.
        self.folders = [script.parent, code_folder(script)]
        # The imports of slow libraries, and the assignments to `os.environ` among them.
        self.statements: list[str] = []
        self.has_ended = False
        self.files: set[Path] = set()
        self.read(script)

    def read(self, file: Path) -> None:
        if file in self.files:
            return
        self.files.add(file)
        tree = ast.parse(file.read_bytes())
        for statement in tree.body:
            if self.has_ended:
                return
            match statement:
                case ast.Import(names=aliases):
                    for alias in aliases:
                        self.add_import(alias.name, f"import {alias.name}", self.folders)
                case ast.ImportFrom(module=module, names=aliases, level=level):
                    folders = [file.parents[level - 1]] if level else self.folders
                    for alias in aliases:
                        name = f"{module}.{alias.name}" if module else alias.name
                        line = None if level else f"from {module} import {alias.name}"
                        self.add_import(name, line, folders)
                case _ if sets_constant_variable(statement):
                    self.statements.append(ast.unparse(statement))
                case _:
                    self.has_ended = not is_harmless(statement)

    def add_import(self, name: str, line: str | None, folders: list[Path]) -> None:
        """`line` imports `name`. It is None for a relative import."""
        own_files = [file for folder in folders for file in module_files(name, folder)]
        for file in own_files:
            self.read(file)
        if line is None or own_files or not is_slow_library(name.partition(".")[0]):
            return
        self.statements.append(line)
        # The package itself is lazy, and imports its Trainer only when the script uses it.
        if line == "import transformers" and self.mentions(b"Trainer"):
            self.statements.append("import transformers.trainer")

    def mentions(self, word: bytes) -> bool:
        return any(word in file.read_bytes() for file in self.files)


def is_slow_library(package: str) -> bool:
    """An editable install does not count, since `Sources` must see its import."""
    module = importlib.util.find_spec(package) if package in SLOW_LIBRARIES else None
    return bool(module and module.origin and is_installed(os.path.abspath(module.origin)))


def module_files(name: str, folder: Path) -> Iterator[Path]:
    """The files below `folder` that an import of `name` runs."""
    for part in name.split("."):
        folder = folder / part
        yield from filter(Path.is_file, [folder / "__init__.py", Path(f"{folder}.py")])


def sets_constant_variable(statement: ast.stmt) -> bool:
    match statement:
        case ast.Assign(
            targets=[ast.Subscript(value=table, slice=ast.Constant())], value=ast.Constant()
        ):
            return ast.unparse(table) == "os.environ"
        case ast.Expr(value=ast.Call(func=function, args=[ast.Constant(), ast.Constant()])):
            return ast.unparse(function) == "os.environ.setdefault"
    return False


def is_harmless(statement: ast.stmt) -> bool:
    """Whether the statement leaves the environment and the import system as they are."""
    if isinstance(statement, DEFINITIONS):
        return True
    for node in ast.walk(statement):
        if isinstance(node, ast.Call) and not ast.unparse(node.func).startswith(HARMLESS_CALLS):
            return False
        is_member = isinstance(node, ast.Attribute | ast.Subscript)
        if is_member and not isinstance(vars(node)["ctx"], ast.Load):
            return False
    return True


def guess_main(script: str) -> None:
    """Asks for `python.main` if the script clearly needs it. A script that may have been ported to
    Convoy is left to `Script`, which decides after the import.
    """
    # These modules import torch.
    from convoy_worker.script.contract import PORTED_FUNCTIONS
    from convoy_worker.script.takeover import has_trainer_call

    source = Path(script).read_bytes()
    try:
        statements = ast.parse(source).body
    except (SyntaxError, ValueError):
        return
    names = {node.name for node in statements if isinstance(node, DEFINITIONS)}
    for node in statements:
        if isinstance(node, ast.ImportFrom):
            names.update(alias.asname or alias.name for alias in node.names)
    if names.intersection([*PORTED_FUNCTIONS, "*"]):
        return
    if b"__main__" not in source:
        # Without that block, nothing may call the script's functions.
        for node in statements:
            if isinstance(node, DEFINITIONS):
                node.body = [ast.Pass()]
        source = "\n".join(map(ast.unparse, statements)).encode()
    if has_trainer_call([source]):
        need("python.main", True)
