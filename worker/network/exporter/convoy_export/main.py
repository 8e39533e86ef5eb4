"""The steps of an export, and its command line."""
from __future__ import annotations

import argparse
import logging
import os
import sys
import warnings
from pathlib import Path

import torch
from torch import Tensor

from .autocast import autocast_as_written
from .bits import Comparison
from .calls import AUXILIARY, Calls, follow, read_buffers, untraced_batch
from .effects import Effects, freeze_unreached
from .passes import Pass, restoring, tensors_of
from .writes import watching
from .file import write
from .hooks import check_batch_norms, check_training_step, guarding_hooks
from .layouts import for_any_layout, references
from .lines import recording_origins
from .problems import Refused, explaining, progress, refuse
from .sources import MEAN, STD, Loaded, ignoring_cuda, last_layer, load
from .sums import Loss, Metrics, Predictions, check_loss, check_metrics, check_predictions, example_outputs
from .tasks import BATCH, Json, Network, Task, find_auxiliary, find_outputs, find_task, has

VERSION = 1


def relative(source: str) -> str:
    """Checkpoints and models carry the source along, so it names no absolute path, also after `hf:`."""
    library, colon, name = ("", "", source) if os.path.isabs(source) else source.partition(":")
    return library + colon + os.path.relpath(name) if os.path.isabs(name) else source


def export(arguments: argparse.Namespace) -> None:
    # Without gradients nn.MultiheadAttention would take a fused kernel that no trace holds, and that rounds otherwise.
    torch.backends.mha.set_fastpath_enabled(False)
    torch.manual_seed(arguments.seed)
    path = Path(arguments.source) if arguments.source.endswith(".py") else None
    loaded = load(arguments.source, arguments.classes, not arguments.untrained, arguments.channels)
    with watching(loaded.module.float().cpu()) as first_writes:
        network = prepared(loaded, arguments, path)
        check_batch_norms(network.module)
    module, task, images = network.module, network.task, loaded.images
    with restoring(module), watching(module) as writes:
        find_auxiliary(network, path)
        passes, described = methods(network, path)
    freeze_unreached(module, list(passes.values()))
    effects = Effects(module, list(passes.values()), first_writes | writes)
    calls, tensors = computations(passes, effects, path)
    lines = {key: computation.pop("lines") for key, computation in calls.items()}
    if "metrics" in calls:
        calls["metrics"] = {"each": described.pop("metrics"), "sums": calls["metrics"]}
    # In the order of the module's own state, what it does not save at the end.
    roles = effects.roles | {name: "constant" for name in tensors if name not in effects.roles}
    order = dict.fromkeys([*(name for name in module.state_dict() if name in roles), *roles])
    # Grey and colour images have defaults of their own.
    mean, std = ([] if images.channels in (1, 3) else [value] * images.channels for value in (MEAN, STD))
    description = {
        "version": VERSION, "source": relative(arguments.source), "images": task.images,
        "preparation": {"resize": images.resize, "interpolation": images.interpolation, "mean": images.mean or mean, "std": images.std or std},
        "classes": task.classes, "is_trained": loaded.is_trained, "head": head(network, effects, calls["evaluation"]),
        "state": [{"name": name, "role": roles[name]} for name in order], **calls, **described,
    }
    write(Path(arguments.out), {name: tensors[name] for name in order if name in tensors}, description, lines)


def prepared(loaded: Loaded, arguments: argparse.Namespace, path: Path | None) -> Network:
    """The module with its task, for the images and classes that are asked for."""
    images, module = loaded.images, loaded.module
    if arguments.size:
        images.height, images.width = arguments.size
        images.resize = None
    images.channels = arguments.channels or images.channels
    task = Task(module, images, arguments.classes)
    task.has_loss &= path is not None
    network = Network(module, task).eval()
    if task.is_declared:
        find_outputs(module, task, path)
    else:
        find_task(network, arguments.classes, path)
    return network


def methods(network: Network, path: Path | None) -> tuple[dict[str, Pass], dict[str, Json]]:
    """What workers run, by the keys of the file and with training last, and what the file says of it."""
    module, task, given = network.module, network.task, network.task.example_inputs(BATCH)
    passes, described = {"evaluation": Pass("forward() in evaluation", network, False, given)}, {}
    loss, example = Loss(module, task), example_outputs(network)
    if task.has_loss:
        passes["loss"] = Pass("loss()", loss, True, example_outputs(network, True) if task.auxiliary else example)
        check_loss(loss, passes["loss"].given, path)
    elif task.is_declared:
        if not task.only_class():
            refuse("the model needs a method loss(outputs, targets): the default cross-entropy loss supports only one output and one class or mask target")
        with explaining("can't compute cross-entropy from the model's outputs and the target", path):
            loss(*example)
        passes["loss"] = Pass("cross-entropy", loss, True, example)
    check_training_step(network, loss, given, tuple(task.example(one, BATCH) for one in task.targets))
    if path is not None and has(module, "metrics"):
        metrics = Metrics(module, task)
        described["metrics"] = check_metrics(metrics, example, path)
        passes["metrics"] = Pass("metrics()", metrics, False, example)
    if task.is_declared:
        predictions = Predictions(module, task)
        described["task"] = task.json(each := check_predictions(predictions, example[0], path))
        if each:
            passes["prediction"] = Pass("predict()", predictions, False, example[:1])
    return passes | {"training": Pass("forward() in training", network, True, given)}, described


def computations(passes: dict[str, Pass], effects: Effects, path: Path | None) -> tuple[dict[str, Json], dict[str, Tensor]]:
    """The calls of each pass, if they give the bits of the module, and the tensors of the file."""
    module, roles = effects.module, effects.roles
    with restoring(module):
        programs = {key: follow(one.method.train(one.is_training), one.given, path) for key, one in passes.items()}
    first = {id(one): name for name, one in tensors_of(module).items()}
    every = [*module.named_parameters(remove_duplicate=False), *module.named_buffers(remove_duplicate=False)]
    names = {f"module.{name}": first[id(one)] for name, one in every}
    effects.settle({names[name] for program in programs.values() for name in read_buffers(program)})
    counters = {name for name, role in roles.items() if role == "counter"}
    whole = {name for name, role in roles.items() if role == "buffer" and not effects.tensors[name].is_floating_point()}
    tensors = {name: one.float() if name in whole else one for name, one in tensors_of(module).items() if name not in counters}
    constants: dict[str, Tensor] = {}
    found = {}
    for key in ("training", *list(passes)[:-1]):
        progress(f"running {passes[key].name} in the contiguous and channels_last memory formats")
        calls = Calls(programs[key], names, constants, counters, whole).json()
        found[key] = for_any_layout(calls, tensors | constants, passes[key].given)
    if passes["training"].method.task.auxiliary:
        found["training"]["calls"].append([AUXILIARY])
    Comparison(effects, tensors | constants).check([(one, found[key], untraced_batch(programs[key])) for key, one in passes.items()])
    return found, tensors | constants


def head(network: Network, effects: Effects, evaluation: Json) -> str | None:
    """The last layer. Workers run what is before it apart, which a teacher that follows its student would not survive."""
    module, task = network.module, network.task
    if any(effects.roles[name] == "buffer" for name, _ in module.named_parameters()):
        return None
    read = {evaluation["inputs"][index] for index in references(evaluation["calls"]) if index < len(evaluation["inputs"])}
    found = last_layer(module, 1 if task.one_logit else task.classes, lambda name: not task.auxiliary or f"{name}.weight" in read)
    return found[0] if found else None


def sides(text: str) -> tuple[int, int]:
    numbers = [int(part) for part in text.lower().split("x")]
    return numbers[0], numbers[-1]


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    parser.add_argument("source")
    parser.add_argument("--out", required=True)
    parser.add_argument("--classes", type=int)
    parser.add_argument("--size", type=sides)
    parser.add_argument("--channels", type=int)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--untrained", action="store_true")
    return parser.parse_args(words)


def run(given: argparse.Namespace) -> None:
    """An export under all patches of PyTorch that it needs; raises `Refused`."""
    warnings.filterwarnings("ignore")
    logging.disable(logging.ERROR)
    # As workers compute; some backward passes add in any order otherwise.
    torch.use_deterministic_algorithms(True, warn_only=True)
    with explaining("the model can't be exported", Path(given.source)), autocast_as_written(), ignoring_cuda(), guarding_hooks(), recording_origins():
        export(given)


def main() -> None:
    given = arguments()
    print("exporting and checking the model; this can take a minute, or longer with large images", file=sys.stderr, flush=True)
    try:
        run(given)
    except Refused as refused:
        sys.exit(f"error: {refused}")
