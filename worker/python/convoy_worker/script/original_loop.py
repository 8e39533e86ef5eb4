"""Refuses a ported script whose code shows that its original loop formed other batches than Convoy
would.
"""

import ast
import re

from convoy_worker.script.call_graph import CallGraph, mentions, name_of
from convoy_worker.script.script import Script
from convoy_worker.script.stated_batch import ACCUMULATION_NAMES, stated_values

HELD_OUT_NAME = re.compile(r"(?<![a-z])(val|test|eval|dev(?!ice))", re.IGNORECASE)
# None stands for `**options`.
ORDER_KEYWORDS = ("shuffle", "sampler", "batch_sampler", None)


def refuse_other_batches(script: Script, samples: int) -> None:
    """`samples` are those of a pass over the script's own dataset, or else 0."""
    if samples and not script.runs_trainer_loop:
        refuse_short_accumulation(script, samples)
        refuse_shuffling(script)


def refuse_short_accumulation(script: Script, samples: int) -> None:
    """The "loss" form accumulates by means of data shards, which share a short step equally."""
    rest = samples % script.training["global_batch"]
    has_short_step = rest and script.training["plans_all_draws"]
    if not has_short_step or script.form != "loss" or script.training["data_shards"] == 1:
        return
    if stated_values(script, ACCUMULATION_NAMES) - {1}:
        script.refuse_unless_accepted(
            "short_last_step",
            f"the last {rest} samples of each epoch are split evenly over the data shards, and not "
            "into the full batches that the script accumulates",
            "to leave these samples out, set training.drop_last = true in a new job",
            'or accumulate in step(), with python.form = "step"',
        )


def refuse_shuffling(script: Script) -> None:
    if script.has_sampler or not mentions(script, "DataLoader"):
        return
    loaders = original_loaders(script)
    if loaders and all(map(keeps_order, loaders)):
        script.refuse_unless_accepted(
            "unshuffled_data",
            f"the DataLoader in {script.path.name}:{loaders[0].lineno} does not shuffle, but "
            "Convoy does",
            "to keep the order, add `def sampler(dataset): return range(len(dataset))`, and "
            "write the spec again",
        )


def original_loaders(script: Script) -> list[ast.Call]:
    """The script's calls of `DataLoader` for training data, outside the code that Convoy calls."""
    graph = CallGraph(script)
    starts = [function for function in graph.functions if function.name in script.functions]
    reached = {call for function in graph.reached_from(starts) for call in function.calls()}
    loaders = []
    for node in ast.walk(graph.trees[script.path.name]):
        if not isinstance(node, ast.Call) or name_of(node.func) != "DataLoader":
            continue
        if node not in reached and not HELD_OUT_NAME.search(ast.unparse(node)):
            loaders.append(node)
    return loaders


def keeps_order(loader: ast.Call) -> bool:
    # These follow the dataset and the batch size.
    settings = loader.args[2:]
    settings += [keyword.value for keyword in loader.keywords if keyword.arg in ORDER_KEYWORDS]
    return all(isinstance(value, ast.Constant) and not value.value for value in settings)
