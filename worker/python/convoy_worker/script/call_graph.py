"""Reads from the job's source which functions may call which, for refusals that must not wait until
a late step runs the code. It goes by names alone, so it may find too much, or miss a call.
"""

import ast
import contextlib
import os
import re
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from convoy_worker.script.script import Script

LAMBDA = "<lambda>"


class Function(NamedTuple):
    file: str
    # The class of a method, or else empty.
    owner: str
    name: str
    node: ast.FunctionDef | ast.Lambda

    def calls(self) -> list[ast.Call]:
        return [node for node in ast.walk(self.node) if isinstance(node, ast.Call)]

    def called_names(self) -> set[str]:
        """Leaves out the function's own arguments, such as `model`."""
        arguments = {argument.arg for argument in self.node.args.args}
        targets = [call.func for call in self.calls()]
        return {name_of(target) for target in targets if ast.unparse(target) not in arguments}


class CallGraph:
    def __init__(self, script: Script) -> None:
        self.trees: dict[str, ast.Module] = {}
        for module in script.modules():
            file = os.path.relpath(str(module.__file__), script.path.parent)
            # A compiled module has no source.
            with contextlib.suppress(SyntaxError, ValueError):
                self.trees[file] = ast.parse(Path(str(module.__file__)).read_bytes())
        self.functions = [
            function for file, tree in self.trees.items() for function in functions_in(tree, file)
        ]

    def reached_from(self, starts: Iterable[Function]) -> list[Function]:
        """`starts`, and the functions that they may call."""
        reached = list(starts)
        followed: set[str] = set()
        for caller in reached:
            names = caller.called_names() - followed
            followed |= names
            for function in self.functions:
                is_constructed = function.name == "__init__" and function.owner in names
                if function.name in names or is_constructed:
                    reached.append(function)
        return reached

    def reached_from_names(self, names: Container[str]) -> list[Function]:
        """The functions with one of these names, and those that they may call."""
        return self.reached_from(function for function in self.functions if function.name in names)

    def find_calls(
        self, starts: Iterable[Function], pattern: re.Pattern[str]
    ) -> Iterator[tuple[str, str]]:
        """Yields the line and the last name of each reached call whose target matches."""
        for function in self.reached_from(starts):
            for call in function.calls():
                if pattern.fullmatch(ast.unparse(call.func)):
                    yield f"{function.file}:{call.lineno}", name_of(call.func)

    def passed_names(self) -> set[str]:
        """The names that are read without being called, such as that of a `collate_fn`."""
        nodes = [node for tree in self.trees.values() for node in ast.walk(tree)]
        called = {node.func for node in nodes if isinstance(node, ast.Call)}
        return {name_of(node) for node in nodes if node not in called}


def functions_in(parent: ast.AST, file: str) -> Iterator[Function]:
    owner = parent.name if isinstance(parent, ast.ClassDef) else ""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.FunctionDef):
            yield Function(file, owner, node.name, node)
        elif isinstance(node, ast.Lambda):
            yield Function(file, owner, LAMBDA, node)
        yield from functions_in(node, file)


def name_of(node: ast.AST) -> str:
    """The last part of a name such as `dist.get_rank`. Empty for any other node."""
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def mentions(script: Script, *words: str) -> bool:
    """Takes far less time than a `CallGraph`."""
    return any(word.encode() in source for source in script.sources() for word in words)
