"""The patches of other libraries fit the installed versions, and stand in one place."""

import ast
import dataclasses
import importlib
import sys
import types

import pytest
from convoy_worker import patches
from convoy_worker.patches import comparison, files, finishing, hugging_face, takeover
from convoy_worker.process.errors import NodeError
from support.package import sources

DECLARED = vars(patches) | vars(takeover) | vars(finishing) | vars(hugging_face) | vars(files)
DECLARED |= vars(comparison)
PATCHES = [value for value in DECLARED.values() if isinstance(value, patches.Patch)]
LIBRARY_NAMES = ("torch", "nn", "dist", "data", "transformers", "machinery", "os")
# Assignments to these set documented options.
OPTIONS = ("torch.backends.", "torch.utils.deterministic.")


def test_long_every_patch_finds_its_targets(lightning, transformers):
    for patch in PATCHES:
        for module in patch.modules:
            importlib.import_module(module)
        is_absent = patch is patches.FABRIC_BACKWARD and lightning.__version__.startswith("2.1.")
        is_absent |= patch is files.PATH_ACCESSOR and sys.version_info >= (3, 11)
        assert patch.values() or is_absent, patch


def test_no_other_module_changes_a_library():
    changes = []
    for module, source in sources().items():
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                changes.append((module, ast.unparse(node)))
            elif isinstance(node, ast.Call) and ast.unparse(node.func) == "setattr":
                changes.append((module, ast.unparse(node.args[0])))
    for module, target in changes:
        assert target.partition(".")[0] not in LIBRARY_NAMES or target.startswith(OPTIONS), module


def test_patch_is_undone_and_skips_modules_that_are_not_imported():
    module = sys.modules["library"] = types.SimpleNamespace(limit=1)
    patch = dataclasses.replace(patches.BACKWARD, modules=("library", "other"), names=("limit",))
    with patch.wrap(lambda name, original: (name, original)):
        assert module.limit == ("limit", 1)
    assert module.limit == 1


def test_missing_target_names_the_versions_that_have_it():
    patch = dataclasses.replace(patches.BACKWARD, names=("renamed",))
    with pytest.raises(NodeError, match=r"no torch\.autograd\.renamed.* from 2\.5 to 2\.\d+"):
        patch.replace(None)
