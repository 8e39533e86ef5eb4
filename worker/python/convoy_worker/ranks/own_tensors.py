"""Lists the tensors that a script keeps in its ranks' states besides models and optimizers."""

from torch import Tensor, nn

from convoy_worker.objects.attributes import Attributes
from convoy_worker.ranks.encoding import RankEncoder
from convoy_worker.ranks.local_ranks import LocalRanks
from convoy_worker.ranks.snapshot import with_prefix
from convoy_worker.ranks.state import RankState
from convoy_worker.tensors.packing import Tensors

# Plain entries, and objects with a `state_dict`; see `RankState.describe`.
PREFIXES = ("state.values.", "state.objects.")


def own_tensors(ranks: LocalRanks, is_new: bool) -> Tensors:
    """The snapshot has only entries that steps have changed. With `is_new`, this adds the rest."""
    initial: Tensors = {}
    if is_new:
        initial = RankEncoder({"values": ranks.get(0).state.values.initial}).tensors
    tensors = {}
    for rank in range(len(ranks.snapshot.private)):
        private = initial | (ranks.snapshot.private_tensors(rank) or {})
        for prefix in PREFIXES:
            for name, tensor in with_prefix(private, prefix).items():
                tensors[f"`{name.lstrip('.')}` of rank {rank}"] = tensor
    if ranks.script.runs_trainer_loop:
        # Any rank that is in memory will do, since all have the same weights.
        tensors |= copies_of_weights(ranks.get(next(iter(ranks.built), 0)).state)
    return tensors


def copies_of_weights(state: RankState) -> Tensors:
    """The tensors in a Trainer's callbacks that have the shape of a weight, as an average does. A
    vector is left out, since it may be a metric for each class, and so NaN in a healthy job.
    """
    assert state.tracker
    shapes = {weight.shape for _, weight in state.named_parameters() if weight.ndim > 1}
    scope = state.tracker.scope
    attributes = Attributes(scope.roots | {"model": state.root["model"]})
    attributes.skipped_ids.update(map(id, scope.constants.values()))
    tensors: Tensors = {}
    for path, value in attributes.walk():
        if isinstance(value, nn.Module):
            tensors.update(value.named_parameters(path, recurse=False))
        elif isinstance(value, Tensor) and not value.is_nested:
            tensors[path] = value
    return {f"`{path}`": tensor for path, tensor in tensors.items() if tensor.shape in shapes}
