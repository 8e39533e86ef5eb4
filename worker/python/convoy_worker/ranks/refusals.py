"""Refuses a ported script with ranks whose result would differ from that under DDP."""

import re
from collections import Counter

from convoy_worker.ranks.encoding import RankEncoder
from convoy_worker.ranks.state import RankState
from convoy_worker.script.refusals import Refuse
from convoy_worker.script.script import Script
from convoy_worker.state.optimization import parameters_of

# Captures the entry of the state from the name of a tensor that belongs to an average.
AVERAGE_NAME = re.compile(
    r"state\.\w+\.+(.*?((?<![a-z])(ema|swa)(?![a-z])|averag|shadow|polyak)[^.]*)", re.IGNORECASE
)


def refuse_uneven_ranks(script: Script, samples: int) -> None:
    """A `DistributedSampler` repeats samples until all ranks have equally many, which collectives
    such as `all_gather` rely on. Convoy takes each sample once. `samples` are those of a pass, or 0
    if only Rust knows them.
    """
    if script.runs_trainer_loop or not script.training["plans_all_draws"]:
        return
    sizes = script.last_shard_sizes
    rest = samples % script.training["global_batch"]
    if min(sizes) == max(sizes) and rest in (0, sum(sizes)):
        return
    script.refuse_unless_accepted(
        "uneven_ranks",
        f"the last {rest or sum(sizes)} samples of each epoch can't be divided equally among "
        f"{len(sizes)} ranks, with at least 2 each. DDP would repeat some, but here the ranks get "
        "batches of other sizes, on which a collective such as all_gather() may fail",
        "to leave these samples out, set training.drop_last = true in a new job",
        "or choose a training.global_batch and training.data_shards that divide them",
    )


def refuse_unfetched_average(state: RankState, refuse: Refuse) -> None:
    """`convoy fetch` returns only modules, and so not a list of tensors or diffusers' `EMAModel`.
    The rest of a Trainer's script has all of its objects.
    """
    if state.tracker:
        return
    optimized = set(map(id, state.optimized_parameters()))
    members = state.members().tensors
    module_shapes = Counter(tensor.shape for tensor in members if id(tensor) not in optimized)
    objects = {path: value.state_dict() for path, value in state.others.items()}
    entries = RankEncoder({"values": state.values.initial, "objects": objects}).tensors
    averages: dict[str, Counter[object]] = {}
    for name, tensor in entries.items():
        if match := AVERAGE_NAME.match(name):
            averages.setdefault(match[1], Counter())[tensor.shape] += 1
    for optimizer in state.optimizers.values():
        trained = Counter(
            weight.shape for weight in parameters_of(optimizer) if weight.requires_grad
        )
        # The script may copy its average into such a module.
        if trained <= module_shapes:
            continue
        for entry, shapes in averages.items():
            if trained <= shapes:
                refuse(
                    "unfetched_average",
                    f"`convoy fetch` would leave out the average {entry!r}, which is not a module",
                    "add a copy of the model to the state, and keep the average in it or copy it "
                    "there after each update",
                )
