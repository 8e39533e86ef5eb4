"""The steps of an export, and its command line."""
from __future__ import annotations

import argparse
import logging
import os
import sys
import warnings
from collections.abc import Callable
from pathlib import Path

import torch
from torch import Tensor
from torch.export import ExportedProgram

from .autocast import autocast_as_written
from .bits import compare, compare_evaluation
from .calls import Calls, follow
from .file import roles, write
from .layouts import for_any_layout
from .problems import Refused, explaining, refuse
from .sources import (
    Loaded,
    last_layer,
    load,
)
from .sums import (
    example_outputs,
    follow_loss,
    follow_metrics,
    follow_predictions,
)
from .tasks import BATCH, Json, Network, Task, find_outputs, has, sized

VERSION = 1


def relative(source: str) -> str:
    """Checkpoints and models carry the source along, so it names no absolute path, also after `hf:`."""
    library, colon, name = ("", "", source) if os.path.isabs(source) else source.partition(":")
    return library + colon + os.path.relpath(name) if os.path.isabs(name) else source


def export(arguments: argparse.Namespace) -> None:
    torch.manual_seed(arguments.seed)
    path = Path(arguments.source) if arguments.source.endswith(".py") else None
    loaded = load(arguments.source, arguments.classes, not arguments.untrained, arguments.channels)
    network = prepared(loaded, arguments, path)
    task, images = network.task, loaded.images
    role = roles(network.train(), task.example_inputs(BATCH))
    counters = {name.removeprefix("module.") for name, one in role.items() if one == "counter"}
    held = {**dict(network.named_parameters()), **dict(network.named_buffers())}
    first = {id(one): name for name, one in held.items()}
    every = [*network.named_parameters(remove_duplicate=False), *network.named_buffers(remove_duplicate=False)]
    names = {name: first[id(one)].removeprefix("module.") for name, one in every}
    constants: dict[str, Tensor] = {}

    def written(program: ExportedProgram) -> Json:
        computation = Calls(program, names, constants, counters).json()
        own = {name.removeprefix("module."): one for name, one in held.items()}
        return for_any_layout(computation, own | constants, program.example_inputs[0])

    calls = computations(network, written, path)
    # In the order of the module's own state, what it does not save at the end.
    saved = network.state_dict()
    order = [name for name in saved if name in held] + [name for name in held if name not in saved]
    state = [{"name": name.removeprefix("module."), "role": role[name]} for name in order]
    state += [{"name": name, "role": "constant"} for name in constants]
    head = last_layer(loaded.module, task.classes)
    description = {
        "version": VERSION, "source": relative(arguments.source), "images": task.images,
        "preparation": {"resize": images.resize, "interpolation": images.interpolation, "mean": images.mean or [], "std": images.std or []},
        "classes": task.classes, "is_trained": loaded.is_trained, "head": head[0] if head else None, "state": state, **calls,
    }
    tensors = {name.removeprefix("module."): held[name] for name in order if role[name] != "counter"} | constants
    write(Path(arguments.out), tensors, description)


def prepared(loaded: Loaded, arguments: argparse.Namespace, path: Path | None) -> Network:
    """The module with its task, for the images and classes that are asked for."""
    images, module = loaded.images, loaded.module.float().cpu()
    if arguments.size:
        images.height, images.width = arguments.size
        images.resize = None
    images.channels = arguments.channels or images.channels
    task = Task(module, images, arguments.classes)
    network = Network(module, task).eval()
    if task.is_declared:
        find_outputs(module, task, path)
        return network
    task.classes = sized(network, images, path)
    if arguments.classes not in (None, task.classes):
        refuse(f"the network has {task.classes} classes instead of {arguments.classes}: use the number that model(classes) is called with")
    return network


def computations(network: Network, calls: Callable[[ExportedProgram], Json], path: Path | None) -> dict[str, Json]:
    """All lists of calls, by their keys in the file."""
    module, task, example = network.module, network.task, network.task.example_inputs(BATCH)
    found = {}
    for name, is_training, check in (("training", True, compare), ("evaluation", False, compare_evaluation)):
        program = follow(network.train(is_training), example, path)
        check(network, program, example)
        found[name] = calls(program)
    if path is None:
        return found
    example = example_outputs(network)
    if has(module, "loss") or task.is_declared:
        found["loss"] = calls(follow_loss(module, task, example, path))
    if has(module, "metrics"):
        each, program = follow_metrics(module, task, example, path)
        found["metrics"] = {"each": each, "sums": calls(program)}
    if task.is_declared:
        each, prediction = follow_predictions(module, task, example[0], path)
        found |= {"task": task.json(each), "prediction": prediction and calls(prediction)}
    return found


def sides(text: str) -> tuple[int, int]:
    numbers = [int(part) for part in text.lower().split("x")]
    return numbers[0], numbers[-1]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    parser.add_argument("source")
    parser.add_argument("--out", required=True)
    parser.add_argument("--classes", type=int)
    parser.add_argument("--size", type=sides)
    parser.add_argument("--channels", type=int)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--untrained", action="store_true")
    return parser.parse_args()


def main() -> None:
    warnings.filterwarnings("ignore")
    logging.disable(logging.ERROR)
    # As workers compute; some backward passes add in any order otherwise.
    torch.use_deterministic_algorithms(True, warn_only=True)
    try:
        given = arguments()
        print("exporting the network, which takes up to a minute", file=sys.stderr, flush=True)
        with explaining("the network can't be exported", Path(given.source)), autocast_as_written():
            export(given)
    except Refused as refused:
        sys.exit(f"error: {refused}")
