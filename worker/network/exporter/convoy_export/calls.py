"""From a module to the list of ATen calls that it makes."""
from __future__ import annotations

import contextlib
import functools
import io
import math
import operator
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from torch import Tensor, nn
from torch.export import Dim, ExportedProgram
from torch.export.graph_signature import InputKind, OutputKind

from .autocast import AUTOCAST, recording_autocast
from .lines import traced_line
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
# The largest batch, and the most values in its first tensor, that an export may compute with.
MAX_BATCH, MAX_VALUES = 1025, 1 << 23
SQUEEZES = ("aten::squeeze", "aten::squeeze_")
# Says that more columns follow the scores of a classifier.
AUXILIARY = "outputs::auxiliary"
OPERATORS = torch.library.Library("convoy", "FRAGMENT")


def follow(network: nn.Module, example: Batch, path: Path | None) -> ExportedProgram:
    shapes = (tuple({0: Dim.DYNAMIC} for _ in example),)
    # Of what goes wrong it prints the whole graph.
    with explaining("torch.export can't trace the network", path), contextlib.redirect_stderr(io.StringIO()), whole_ctc(), recording_autocast():
        with tracing_data():
            return torch.export.export(network, example, dynamic_shapes=shapes, strict=False)


def tracing_data() -> contextlib.AbstractContextManager[Any]:
    """`tensor.data` leaves the trace. `detach()` shares the memory too, and stays in it."""
    plain = Tensor.data

    def read(self: Tensor) -> Any:
        is_torchs = sys._getframe(1).f_globals.get("__name__", "").startswith("torch.")
        return plain.__get__(self) if is_torchs else self.detach()

    return mock.patch.object(Tensor, "data", property(read, plain.__set__))


def untraced_batch(program: ExportedProgram) -> int | None:
    """The smallest batch for which a test of its size has another result than in the trace."""
    example = program.example_inputs[0]
    guards = [compile(text, "<guard>", "eval") for text in program._guards_code]
    for samples in range(2, min(MAX_BATCH, MAX_VALUES // example[0][0].numel()) + 1) if guards else ():
        given = [one.new_empty(samples, *one.shape[1:], device="meta") for one in example]
        for guard in guards:
            # PyTorch writes them as Python, about its own name for the arguments. Others say nothing of the batch.
            with contextlib.suppress(NameError, LookupError, ArithmeticError):
                if not eval(guard, {"L": {"given": given}, "math": math, "torch": torch}):
                    return samples
    return None


class Calls:
    """The calls of a program, each with a place for what it makes. The first places are those of the inputs."""

    def __init__(self, program: ExportedProgram, names: dict[str, str], constants: dict[str, Tensor], counters: set[str], whole: set[str]) -> None:
        """Buffers in `whole` hold whole numbers, which the file and the workers keep as float32."""
        self.inputs: list[str | None] = []
        self.calls: list[Json] = []
        self.lines: list[str | None] = []
        self.line: str | None = None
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
            refuse("the model can't be exported because it modifies a tensor other than its own parameters and buffers")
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
        stored = {node: place for node, place in places.items() if given.get(node.name) in whole and node.users}
        for node, place in stored.items():
            places[node] = self.write("aten::to.dtype", [place, DTYPES[node.meta["val"].dtype], False, True, None])
        answers = self.add(module, places)
        for node, place in stored.items():
            self.write("aten::copy_", [place, places[node], False])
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
        self.line = traced_line(node.meta.get("stack_trace"))
        if isinstance(target, torch._ops.HigherOrderOperator):
            name = getattr(target, "_name", "")
            if name != "wrap_with_set_grad_enabled":
                refuse(f"exported models don't support the operator {name}; remove it from forward()")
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
            refuse(f"exported models don't support {getattr(target, '__name__', target)}")

    def operator(self, target: torch._ops.OpOverload, node: Any, places: dict[Any, Json]) -> None:
        schema = target._schema
        if schema.name in CHECKS or schema.name == "aten::add_" and node.args[0] in self.counted:
            return
        if schema.name in SQUEEZES and (dimensions := fixed_dimensions(node)) is not None:
            places[node] = self.write(f"{schema.name}.dims", [self.value(node.args[0], places), dimensions])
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
        self.lines.append(self.line)
        return {"at": len(self.inputs) + len(self.calls) - 1}

    def value(self, value: Any, places: dict[Any, Json]) -> Json:
        if isinstance(value, torch.fx.Node):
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
        refuse(f"exported models don't support values of type {type(value).__name__}")

    def json(self) -> Json:
        return {"inputs": self.inputs, "calls": self.calls, "output": self.output, "lines": self.lines}


def fixed_dimensions(squeeze: Any) -> list[int] | None:
    """What a squeeze removes, if it would also remove the batch dimension of a single sample."""
    shape = squeeze.args[0].meta["val"].shape
    named = squeeze.args[1] if len(squeeze.args) > 1 else squeeze.kwargs.get("dim", range(len(shape)))
    dimensions = [named] if isinstance(named, int) else list(named)
    fixed = [index for index in dimensions if not shape or isinstance(shape[index], int)]
    return None if fixed == dimensions else fixed


def read_buffers(program: ExportedProgram) -> set[str]:
    """The buffers that it does more with than adding to them."""
    buffers = program.graph_signature.inputs_to_buffers
    nodes = (node for node in program.graph.nodes if node.op == "placeholder" and node.name in buffers)
    return {buffers[node.name] for node in nodes
            if any(user.target != torch.ops.aten.add_.Tensor or user.args[0] is not node or user.users for user in node.users)}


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
