"""Builds the model and validates the loss of a script in the "loss" form, in which the script
defines `model()` and `loss()`, and Convoy runs the backward pass and the optimizer.

`LossRunner` uses these functions without ranks, and `Shorthand` with ranks.
"""

from collections.abc import Mapping
from typing import Any

from torch import Tensor, nn

from convoy_worker.data.samples import SampleResults, sample_results
from convoy_worker.process.errors import ScriptError, list_names, return_cures
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script

# How autograd records `reduction="sum"`.
SUM_REDUCTION = 2
# These nodes of autograd's graph pass on the scale of their terms.
UNSCALED_NODES = ("AddBackward", "NegBackward", "SubBackward", "ToCopyBackward", "ViewBackward")


def build_model(script: Script) -> nn.Module:
    model = script.call("model")
    # Convoy averages the gradients itself, so remove a wrapper that would do so too.
    if isinstance(model, nn.parallel.DistributedDataParallel | nn.DataParallel):
        model = model.module
    if not isinstance(model, nn.Module):
        raise ScriptError(
            f"model() must return a torch.nn.Module, not {type(model).__name__}",
            hint=return_cures(model),
        )
    lazy = [name for name, value in model.named_parameters() if nn.parameter.is_lazy(value)]
    if lazy:
        raise ScriptError(
            f"the shape of {list_names(lazy)} is not known yet",
            hint="call the model once where it is built, to initialise its lazy layers",
        )
    if not script.has_ranks and any(
        isinstance(module, nn.SyncBatchNorm) for module in model.modules()
    ):
        need("python.ranks", True)
        cure = "to use whole-batch statistics, set python.ranks = true"
        if script.training["data_shards"] > 1:
            problem = "SyncBatchNorm sees only one data shard, like plain BatchNorm"
            script.refuse_unless_accepted("collectives", problem, cure)
    enter_training_mode(script, model)
    return model


def enter_training_mode(script: Script, model: nn.Module) -> None:
    """Calls `train()`, unless only some parts of the model, such as a teacher, are in eval mode,
    which may be intended. A whole model in eval mode, as from `from_pretrained`, is switched.
    """
    in_eval_mode = {
        f"model.{name}": module for name, module in model.named_modules() if not module.training
    }
    if model.training and in_eval_mode:
        problem = f"{list_names(in_eval_mode)} will train in eval mode"
        weights = (weight for module in in_eval_mode.values() for weight in module.parameters())
        # The original loop may have called `train()`.
        if not any(weight.requires_grad for weight in weights):
            script.notes.append(problem)
        else:
            script.refuse_unless_accepted(
                "eval_mode",
                problem,
                "if that is not intended, call .train() on the model before returning it",
                "if those parts are not trained, call requires_grad_(False) on them",
            )
    else:
        model.train()


def uncompiled(model: nn.Module) -> nn.Module:
    """Removes the torch.compile wrapper, which adds a prefix to the names of the weights."""
    return getattr(model, "_orig_mod", model)


def split_result(returned: Any) -> tuple[Any, Mapping[Any, Any]]:
    """Splits the result of `loss()` into the loss and the values to log."""
    if not isinstance(returned, Mapping):
        return returned, {}
    if "loss" not in returned:
        names = list_names(map(repr, returned)) or "no entries"
        raise ScriptError(
            f'the loss is a dict with {names}, but needs the entry "loss" to train on',
            hint='return one such as {"loss": sum(terms.values()), **terms}',
        )
    return returned["loss"], returned


def average_loss(loss: Any, samples: int | None) -> tuple[Tensor, SampleResults | None]:
    """Returns the mean loss of a batch, and the per-sample results if `loss` has one value per
    sample. If `samples` is given, such a loss must have that many values.
    """
    if (
        isinstance(loss, Tensor)
        and loss.ndim == 1
        and len(loss) > 0
        and samples in (None, len(loss))
    ):
        return loss.float().mean(), sample_results(loss)
    if not isinstance(loss, Tensor) or loss.numel() != 1:
        if isinstance(loss, Tensor):
            description = f"a tensor of shape {list(loss.shape)}"
        else:
            description = type(loss).__name__
        raise ScriptError(
            "the loss must be a scalar tensor (the batch mean) or one loss per sample, not "
            f"{description}",
            hint="return the tensor itself, without .item()"
            if isinstance(loss, float)
            else return_cures(loss),
        )
    return loss.float().reshape(()), None


def refuse_summed_loss(script: Script, loss: Tensor) -> None:
    shards: int = script.training["data_shards"]
    if shards == 1:
        return
    if has_summed_term(loss.grad_fn, script.training["global_batch"] // shards):
        script.refuse_unless_accepted(
            "summed_loss",
            f"the loss sums over its samples, but Convoy averages over the {shards} data shards, "
            f"so the gradient is {shards} times smaller than for the whole batch",
            f"to keep the gradient of one GPU, multiply the loss by {shards}",
        )


def has_summed_term(root: Any, samples: int) -> bool:
    """A term that is multiplied or divided does not count, since that may make it a mean."""
    nodes = [root]
    seen = set()
    while nodes:
        node = nodes.pop()
        if node is None or node in seen:
            continue
        seen.add(node)
        if node.name().startswith(UNSCALED_NODES):
            nodes += [term for term, _ in node.next_functions]
        elif getattr(node, "_saved_reduction", None) == SUM_REDUCTION:
            return True
        elif node.name() == "SumBackward0" and samples > 1:
            # A penalty sums over a weight, whose first dimension may equal the batch by chance.
            is_of_batch = tuple(node._saved_self_sym_sizes[:1]) == (samples,)
            if is_of_batch and not is_of_one_weight(node):
                return True
    return False


def is_of_one_weight(node: Any) -> bool:
    """Whether the graph below `node` is a single chain, as for `weight.square().sum()`."""
    while len(node.next_functions) == 1 and node.next_functions[0][0]:
        node = node.next_functions[0][0]
    return not node.next_functions
