"""Takes the dataset, the collate function and the sampler out of a Trainer's training loader.
Convoy forms the batches itself, so it refuses or warns of the loader's other settings.

By default, Convoy takes every sample once per epoch, in its own order. It uses the training
loader's sampler only if the spec sets `python.sampler` (`script.has_sampler`). A Trainer that does
not shuffle asks for that key too.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch.utils import data

from convoy_worker.data.pipelines.reading import is_streamed, sets_seeds
from convoy_worker.frameworks import streams
from convoy_worker.frameworks.lightning.options import devices_per_node, node_count
from convoy_worker.frameworks.recipe import Recipe, sampler_of
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall

DATA_MODULE_CURE = "define a LightningDataModule, or train_dataloader() in the module"
DATASET_CURE = "define dataset(), which returns the training samples"
TRAINING_HOOK = "train_dataloader"


class Split(NamedTuple):
    """The training data."""

    dataset: Any
    collate: Callable[[list[Any]], Any]
    # The script's loader, if it has one for exactly this dataset.
    loader: "data.DataLoader[Any] | None" = None
    # Whether the Trainer would take all samples in their order, in every epoch.
    is_ordered: bool = False


class DefaultLoader(data.DataLoader[Any]):
    """For a plain dataset. Its batch size comes from the spec, and not from the script."""


def require_batches(loader: "data.DataLoader[Any]") -> None:
    if loader.batch_sampler is None:
        raise ScriptError(
            f"{TRAINING_HOOK}() has batch_size=None, but Convoy forms the batches",
            hint="let the data set return single samples, and set a batch_size",
            code=Code.UNSUPPORTED_FEATURE,
        )


def is_loader(value: Any) -> bool:
    """A pipeline may form its own batches."""
    return isinstance(value, data.DataLoader) or is_streamed(value)


def replace_stream(script: Script, call: TrainerCall, loader: Any) -> Any:
    """Replaces a loader that streams; see `streams`."""
    if not is_streamed(loader):
        return loader
    trainer = call.trainer
    if trainer.overfit_batches:
        raise ScriptError(
            "overfit_batches needs the same batches in each epoch, but Convoy shuffles a stream",
            hint="load those samples into a list",
            code=Code.UNSUPPORTED_FEATURE,
        )
    limits = streams.Limits(
        devices=devices_per_node(call) * node_count(call),
        accumulation=trainer.accumulate_grad_batches,
        max_steps=int(trainer.max_steps) if script.is_main else script.training.get("steps", -1),
        batches=trainer.limit_train_batches,
    )
    # The new loader has that length.
    trainer.limit_train_batches = 1.0
    replacement = streams.training_loader(script, loader, limits)
    stream: Any = replacement.dataset
    if not (script.is_main or "steps" in script.training or stream.is_one_pass()):
        script.refuse_unless_accepted(
            "epoch_length",
            f"the epochs of the training pipeline have {len(stream)} samples, but the job's have "
            f"the {stream.file_samples} of its files",
            "to choose their length, set training.steps and training.evaluate_every_steps",
        )
    return replacement


def read_loader(script: Script, call: TrainerCall, loader: "data.DataLoader[Any]") -> Split:
    # Expose the collate function as a global of the script, because Convoy searches the globals for
    # random generators to seed.
    vars(script.module)[f"{TRAINING_HOOK}().collate_fn"] = loader.collate_fn
    check_worker_init(script, loader)
    sampler = sampler_of(loader)
    if isinstance(sampler, data.SubsetRandomSampler):
        # The sampler selects a subset, probably as a train/validation split. Ignoring it would
        # train on the validation samples.
        return Split(data.Subset(loader.dataset, sampler.indices), loader.collate_fn)
    is_ordered = trainer_keeps_order(call, loader)
    if is_ordered and script.is_main:
        Recipe(script).declare("python.sampler", True)
    elif is_ordered and not script.has_sampler:
        refuse_order(
            script, "unshuffled_data", f"{TRAINING_HOOK}() does not shuffle, but Convoy does"
        )
    elif not script.has_sampler and not takes_each_sample_once(sampler, loader.dataset):
        refuse_order(
            script,
            "python.sampler",
            f"Convoy takes every sample of {TRAINING_HOOK}() once per epoch, and ignores its "
            f"{type(sampler).__name__}",
        )
    return Split(loader.dataset, loader.collate_fn, loader, is_ordered)


def refuse_order(script: Script, name: str, what_changes: str) -> None:
    need("python.sampler", True)
    script.refuse_unless_accepted(name, what_changes, "set python.sampler = true")


def trainer_keeps_order(call: TrainerCall, loader: "data.DataLoader[Any]") -> bool:
    sampler = sampler_of(loader)
    if not takes_each_sample_once(sampler, loader.dataset):
        return False
    if call.options.get("overfit_batches"):
        return True
    if type(sampler) is data.DistributedSampler:
        return not sampler.shuffle
    # On several devices, the Trainer replaces the sampler by one that shuffles.
    has_several_devices = devices_per_node(call) * node_count(call) > 1
    is_replaced = has_several_devices and call.options.get("use_distributed_sampler", True)
    return type(sampler) is data.SequentialSampler and not is_replaced


def check_worker_init(script: Script, loader: "data.DataLoader[Any]") -> None:
    function = loader.worker_init_fn
    problem = f"the worker_init_fn of {TRAINING_HOOK}() is not run"
    cure = "do its work in the dataset's __getitem__, when that first runs in a process"
    if function and sets_seeds(function):
        problem += ", and Convoy sets the seeds"
        script.warn(Code.IGNORED_CODE, problem, f"if it does more than set seeds, {cure}")
    elif function:
        script.refuse_unless_accepted("worker_init_fn", problem, cure)


def training_sampler(split: Split, dataset: Any) -> Any:
    """The result of `sampler()` for a job with `python.sampler`. Such a job needs a sampler, so a
    loader without a special order gets a plain shuffle, as it would without that key.
    """
    if split.is_ordered:
        return data.SequentialSampler(dataset)
    sampler = None if split.loader is None else sampler_of(split.loader)
    if sampler is None or takes_each_sample_once(sampler, dataset):
        return data.RandomSampler(dataset)
    # A batch sampler may wrap a distributed one.
    inner_sampler = getattr(sampler, "sampler", sampler)
    if getattr(inner_sampler, "num_replicas", 1) > 1:
        raise ScriptError(
            f"the {type(sampler).__name__} of train_dataloader() has only one rank's samples",
            hint="define sampler(dataset) and build it there",
            code=Code.UNSUPPORTED_FEATURE,
        )
    return sampler


def takes_each_sample_once(sampler: Any, dataset: Any) -> bool:
    """Whether Convoy's own order can replace the sampler. That includes a DistributedSampler over
    all ranks, since Convoy divides the samples among the ranks itself.
    """
    if type(sampler) is data.DistributedSampler:
        # `get_world_size` would warn, as if the script had called it.
        world: Any = torch.distributed.group.WORLD
        return sampler.num_replicas == world.size()
    if type(sampler) not in (data.SequentialSampler, data.RandomSampler):
        return False
    return len(sampler) == len(dataset) and not getattr(sampler, "replacement", False)


def no_data_error(script: Script) -> ScriptError:
    cures = [DATA_MODULE_CURE, "pass a DataLoader to fit()" if script.is_main else DATASET_CURE]
    cause = None
    has_trainer = any(b"Trainer(" in source for source in script.sources())
    if has_trainer and not script.is_main:
        cause = "it never called Trainer.fit()"
        cures.insert(
            0, "call trainer.fit(model, loader), as by calling main(), and set python.main = true"
        )
    return ScriptError("the script has no data", cause=cause, hint=cures)
