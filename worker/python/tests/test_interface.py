"""Every name that one half of the worker uses exists in the other."""

import ast
import inspect
import pkgutil

import convoy_native
from support.package import CRATE, sources

STUB = ast.parse((CRATE / "convoy_native.pyi").read_text())


def test_every_name_that_rust_uses_exists_with_the_same_parameters():
    names = convoy_native.python_names()
    assert len(names) > 100
    for owner_name, name, parameters in names:
        owner = pkgutil.resolve_name(f"convoy_worker.{owner_name}")
        if parameters is None:
            assert hasattr(owner, name) or name in inspect.get_annotations(owner), (owner, name)
        else:
            function = getattr(owner, name)
            assert parameters_of(function)[: len(parameters)] == parameters, (owner, name)
            # Any further parameters must have defaults.
            arguments = ["self", *parameters] if inspect.isclass(owner) else parameters
            inspect.signature(function).bind(*arguments)


def parameters_of(function):
    return [name for name in inspect.signature(function).parameters if name != "self"]


def public_names(owner):
    return {name for name in vars(owner) if not name.startswith("_")}


def assert_declared(owner, body):
    """Compares the members of a module or class with their declarations in the stub."""
    nodes = [node for node in body if isinstance(node, ast.FunctionDef | ast.ClassDef)]
    assert {node.name for node in nodes} == public_names(owner)
    for node in nodes:
        member = getattr(owner, node.name)
        if isinstance(node, ast.ClassDef):
            assert_declared(member, node.body)
        else:
            declared = [argument.arg for argument in node.args.args if argument.arg != "self"]
            assert declared == parameters_of(member), node.name


def test_stub_declares_exactly_what_rust_offers():
    assert_declared(convoy_native, STUB.body)


def test_package_uses_only_names_that_rust_offers():
    used = set()
    for source in sources().values():
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "convoy_native":
                used.add(node.attr)
    assert "digest" in used and used <= public_names(convoy_native)
