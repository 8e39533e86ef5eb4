"""From a module to the list of ATen calls that it makes."""
from __future__ import annotations

import contextlib
import functools
import io
import operator
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from torch import Tensor, nn
from torch.export import Dim, ExportedProgram
from torch.export.graph_signature import InputKind, OutputKind

from .autocast import AUTOCAST, recording_autocast
from .problems import explaining, refuse
from .tasks import Batch, Json

DTYPES = {torch.uint8: 0, torch.int8: 1, torch.int16: 2, torch.int32: 3, torch.int64: 4, torch.float16: 5, torch.float32: 6, torch.float64: 7,
          torch.bool: 11, torch.bfloat16: 15}
MEMORY_FORMATS = {torch.contiguous_format: 0, torch.preserve_format: 1, torch.channels_last: 2}
# Arithmetic on sizes, by Python's names.
NUMBERS = {operator.add: "add", operator.sub: "sub", operator.mul: "mul", operator.floordiv: "floordiv", operator.truediv: "truediv",
           operator.mod: "mod", operator.neg: "neg", operator.pow: "pow", torch.sym_max: "max", torch.sym_min: "min", torch.sym_float: "float",
           torch.sym_int: "int"}
# They check while exporting what is true of every batch.
CHECKS = ("aten::_assert_scalar", "aten::_assert_tensor_metadata", "aten::sym_constrain_range", "aten::sym_constrain_range_for_size")
RESHAPES = {torch.ops.aten.view.default: "aten::reshape", torch.ops.aten.view_as.default: "aten::reshape_as"}
OPERATORS = torch.library.Library("convoy", "FRAGMENT")


def follow(network: nn.Module, example: Batch, path: Path | None) -> ExportedProgram:
    shapes = (tuple({0: Dim.DYNAMIC} for _ in example),)
    # Of what goes wrong it prints the whole graph.
    with explaining("torch.export can't trace the network", path), contextlib.redirect_stderr(io.StringIO()), whole_ctc(), recording_autocast():
        return torch.export.export(network, example, dynamic_shapes=shapes, strict=False)


class Calls:
    """The calls of a program, each with a place for what it makes. The first places are those of the inputs."""

    def __init__(self, program: ExportedProgram, names: dict[str, str], constants: dict[str, Tensor], counters: set[str]) -> None:
        self.inputs: list[str | None] = []
        self.calls: list[Json] = []
        # Convoy counts training steps itself.
        self.counted: set[Any] = set()
        given: dict[str, str] = {}
        for spec in program.graph_signature.input_specs:
            if spec.kind in (InputKind.PARAMETER, InputKind.BUFFER):
                given[spec.arg.name] = names[str(spec.target)]
            elif spec.kind == InputKind.CONSTANT_TENSOR:
                name = f"constant.{len(constants)}"
                constants[name] = program.constants[str(spec.target)]
                given[spec.arg.name] = name
        if any(spec.kind != OutputKind.USER_OUTPUT for spec in program.graph_signature.output_specs):
            refuse("the network changes something that it does not own")
        module = program.graph_module
        places: dict[Any, Json] = {}
        for node in module.graph.nodes:
            if node.op != "placeholder":
                continue
            known = given.get(node.name)
            if known in counters:
                self.counted.add(node)
            else:
                places[node] = {"at": len(self.inputs)}
                self.inputs.append(known)
        answers = self.add(module, places)
        self.output = answers[0]["at"]

    def add(self, module: Any, places: dict[Any, Json]) -> list[Json]:
        for node in module.graph.nodes:
            if node.op == "call_function":
                self.call(module, node, places)
            elif node.op == "output":
                answers = node.args[0] if isinstance(node.args[0], (list, tuple)) else [node.args[0]]
                return [self.value(answer, places) for answer in answers]
        return []

    def call(self, owner: Any, node: Any, places: dict[Any, Json]) -> None:
        target = node.target
        if isinstance(target, torch._ops.HigherOrderOperator):
            name = getattr(target, "_name", "")
            if name != "wrap_with_set_grad_enabled":
                refuse(f"network files don't support {name}: leave it out of forward()")
            enabled, inner, *given = node.args
            body = getattr(owner, inner.target)
            placeholders = [one for one in body.graph.nodes if one.op == "placeholder"]
            own = {placeholder: self.value(one, places) for placeholder, one in zip(placeholders, given)}
            self.write("grad::enable", [bool(enabled)])
            places[node] = self.add(body, own)
            self.write("grad::enable", [not enabled])
        elif target is AUTOCAST:
            self.write("autocast::enable", list(node.args))
        elif target is operator.getitem and isinstance(places.get(node.args[0]), list):
            places[node] = places[node.args[0]][node.args[1]]
        elif target is operator.getitem:
            places[node] = self.write("number::getitem", [self.value(one, places) for one in node.args])
        elif target in NUMBERS:
            places[node] = self.write(f"number::{NUMBERS[target]}", [self.value(one, places) for one in node.args])
        elif isinstance(target, torch._ops.OpOverload):
            self.operator(target, node, places)
        elif not only_checks(node):
            refuse(f"network files don't support {getattr(target, '__name__', target)}")

    def operator(self, target: torch._ops.OpOverload, node: Any, places: dict[Any, Json]) -> None:
        schema = target._schema
        if schema.name in CHECKS or schema.name == "aten::add_" and node.args[0] in self.counted:
            return
        arguments = []
        for index, argument in enumerate(schema.arguments):
            if argument.name == "device":
                arguments.append({"device": True})
                continue
            value = node.args[index] if index < len(node.args) else node.kwargs.get(argument.name, argument.default_value)
            arguments.append(self.value(value, places))
        # A view of images whose channels lie side by side may need a copy.
        name = RESHAPES.get(target, schema.name.replace("convoy::", "aten::"))
        places[node] = self.write(f"{name}.{schema.overload_name}" if schema.overload_name else name, arguments)

    def write(self, name: str, arguments: list[Json]) -> Json:
        self.calls.append([name, *arguments])
        return {"at": len(self.inputs) + len(self.calls) - 1}

    def value(self, value: Any, places: dict[Any, Json]) -> Json:
        if isinstance(value, torch.fx.Node):
            if value in self.counted:
                refuse("the network computes with the number of training steps: give each BatchNorm a momentum")
            return places[value]
        if isinstance(value, float):
            return {"float": repr(value)}
        if value is None or isinstance(value, (bool, int, str)):
            return value
        if isinstance(value, (list, tuple)):
            return [self.value(one, places) for one in value]
        if isinstance(value, torch.dtype):
            return DTYPES[value]
        if isinstance(value, torch.memory_format):
            return MEMORY_FORMATS[value]
        if isinstance(value, torch.layout):
            return 0
        refuse(f"network files don't support values of type {type(value).__name__}")

    def json(self) -> Json:
        return {"inputs": self.inputs, "calls": self.calls, "output": self.output}


def only_checks(node: Any) -> bool:
    """Whether nothing but checks of sizes comes of it."""
    if isinstance(node.target, torch._ops.OpOverload):
        return node.target._schema.name in CHECKS
    return node.op == "call_function" and node.target not in NUMBERS and all(only_checks(user) for user in node.users)


@functools.cache
def ctc_operator() -> Any:
    """aten::ctc_loss under a name that torch.export does not look into: its inner sizes depend on the lengths of the texts."""
    plain = torch.ops.aten.ctc_loss.Tensor

    def shaped(log_probs: Tensor, *rest: Any) -> Tensor:
        return log_probs.new_empty(() if rest[4] else log_probs.shape[1:2])

    def either(log_probs: Tensor, *rest: Any) -> Any:
        return (shaped if isinstance(log_probs, torch._subclasses.FakeTensor) else plain)(log_probs, *rest)

    OPERATORS.define("ctc_loss.Tensor(Tensor log_probs, Tensor targets, Tensor input_lengths, Tensor target_lengths, int blank, int reduction, "
                     "bool zero_infinity) -> Tensor")
    torch.library.register_fake("convoy::ctc_loss.Tensor", shaped, lib=OPERATORS)
    OPERATORS.impl("ctc_loss.Tensor", either, "AutogradCPU")
    return torch.ops.convoy.ctc_loss.Tensor


def whole_ctc() -> contextlib.AbstractContextManager[Any]:
    operator = ctc_operator()

    def ctc_loss(log_probs: Tensor, targets: Tensor, input_lengths: Tensor, target_lengths: Tensor, blank: int = 0, reduction: str = "mean",
                 zero_infinity: bool = False) -> Any:
        return operator(log_probs, targets, input_lengths, target_lengths, blank, ("none", "mean", "sum").index(reduction), zero_infinity)

    return mock.patch.object(nn.functional, "ctc_loss", ctc_loss)
