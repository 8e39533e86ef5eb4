"""Refuses a ported script whose code shows that its original loop formed other batches than Convoy
would.
"""

import ast
import re

from torch import nn
from torch.utils.data import DataLoader

from convoy_worker.script.call_graph import CallGraph, mentions, name_of
from convoy_worker.script.script import Script
from convoy_worker.script.stated_batch import stated_loader_batch, states_accumulation

ACCUMULATION_CURE = 'accumulate in step(), with python.form = "step"'
HELD_OUT_NAME = re.compile(r"(?<![a-z])(val|test|eval|dev(?!ice))", re.IGNORECASE)
# None stands for `**options`.
ORDER_KEYWORDS = ("shuffle", "sampler", "batch_sampler", None)


def refuse_other_batches(script: Script, dataset: object, samples: int) -> None:
    """`dataset` is None unless the script has its own. `samples` are those of a pass over it."""
    if dataset is not None and not script.runs_trainer_loop:
        refuse_short_accumulation(script, samples)
        refuse_shuffling(script, dataset)


def refuse_inexact_accumulation(script: Script, model: nn.Module) -> None:
    """The "loss" form can accumulate only by means of data shards, whose buffers it averages."""
    if not states_accumulation(script):
        return
    size = stated_loader_batch(script)
    shards = script.training["data_shards"]
    shard_size = script.training["global_batch"] / shards
    if size is not None and shard_size > size:
        change = (
            f"the script accumulates batches of {size}, but the model gets {shard_size:g} samples "
            "at a time"
        )
    elif shards > 1 and has_batch_norm(model):
        change = (
            "the script accumulates batches, but BatchNorm's statistics move once in each step "
            "instead of once for each batch"
        )
    else:
        return
    script.refuse_unless_accepted("accumulation", change, ACCUMULATION_CURE)


def has_batch_norm(model: nn.Module) -> bool:
    return any(isinstance(module, nn.modules.batchnorm._BatchNorm) for module in model.modules())


def refuse_short_accumulation(script: Script, samples: int) -> None:
    """The "loss" form accumulates by means of data shards, which share a short step equally."""
    rest = samples % script.training["global_batch"]
    has_short_step = rest and script.training["plans_all_draws"]
    if not has_short_step or script.form != "loss" or script.training["data_shards"] == 1:
        return
    if states_accumulation(script):
        script.refuse_unless_accepted(
            "short_last_step",
            f"the last {rest} samples of each epoch are split evenly over the data shards, and not "
            "into the full batches that the script accumulates",
            "to leave these samples out, set training.drop_last = true in a new job",
            f"or {ACCUMULATION_CURE}",
        )


def refuse_shuffling(script: Script, dataset: object) -> None:
    if script.has_sampler or not mentions(script, "DataLoader"):
        return
    calls = original_calls(script)
    has_loop = any(name_of(call.func) == "backward" for call in calls)
    if not has_loop and not has_global_loader(script, dataset):
        return
    loaders = list(filter(is_training_loader, calls))
    if loaders and all(map(keeps_order, loaders)):
        script.refuse_unless_accepted(
            "unshuffled_data",
            f"the DataLoader in {script.path.name}:{loaders[0].lineno} does not shuffle, but "
            "Convoy does",
            "to keep the order, add `def sampler(dataset): return range(len(dataset))`, and "
            "write the spec again",
        )


def original_calls(script: Script) -> list[ast.Call]:
    """The calls in the script's file, outside the code that Convoy runs."""
    graph = CallGraph(script)
    functions = graph.reached_from_names(script.functions)
    reached = {call for function in functions for call in function.calls()}
    nodes = ast.walk(graph.trees[script.path.name])
    return [node for node in nodes if isinstance(node, ast.Call) and node not in reached]


def has_global_loader(script: Script, dataset: object) -> bool:
    values = vars(script.module).values()
    return any(isinstance(value, DataLoader) and value.dataset is dataset for value in values)


def is_training_loader(call: ast.Call) -> bool:
    return name_of(call.func) == "DataLoader" and not HELD_OUT_NAME.search(ast.unparse(call))


def keeps_order(loader: ast.Call) -> bool:
    # The positional arguments after the dataset and the batch size are those of ORDER_KEYWORDS.
    settings = loader.args[2:]
    settings += [keyword.value for keyword in loader.keywords if keyword.arg in ORDER_KEYWORDS]
    return all(isinstance(value, ast.Constant) and not value.value for value in settings)
