"""Runs a script with a Hugging Face `Trainer`, which `script.takeover` has stopped at `train()`.

Each rank gets a copy of the Trainer (`rank_setup`), which `loop` advances by one step at a time.
This module connects these to the script, and supplies the data and the model's files.

Convoy forms the batches, so the Trainer's training loader is never iterated: it supplies only its
dataset, its collate function and its settings, and optionally the sampler.
"""

import copy
import functools
import itertools
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import transformers
from torch.utils import data

from convoy_worker.data.pipelines.reading import is_streamed
from convoy_worker.frameworks import streams
from convoy_worker.frameworks.batches import collate_in_batches
from convoy_worker.frameworks.hugging_face.migrations import continue_job
from convoy_worker.frameworks.hugging_face.rank_setup import RankSetup
from convoy_worker.frameworks.hugging_face.recipe import (
    apply_spec,
    declare_recipe,
    evaluates,
    read_schedule,
)
from convoy_worker.frameworks.hugging_face.unsupported import (
    refuse_world_size_in_callbacks,
    report_unsupported,
)
from convoy_worker.frameworks.recipe import Recipe, batch_count, sampler_of
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall


def adapt(script: Script, call: TrainerCall) -> None:
    """Adds the functions to `script`. `call` is its intercepted call of `Trainer.train()`."""
    trainer = call.trainer
    # A worker has one GPU, however many the machine has. The Trainer has multiplied its batch size
    # by the number of GPUs, so undo that too.
    trainer.args._n_gpu = min(trainer.args.n_gpu, 1)
    trainer._train_batch_size = trainer.args.per_device_train_batch_size
    remove_collator_seed(trainer.data_collator)
    loader = trainer.get_train_dataloader()
    if is_streamed(loader):
        arguments = trainer.args
        limits = streams.Limits(1, arguments.gradient_accumulation_steps, arguments.max_steps)
        # Accelerate has wrapped the script's loader.
        loader = streams.training_loader(script, getattr(loader, "base_dataloader", loader), limits)
    recipe = Recipe(script)
    schedule = read_schedule(recipe, call, loader)
    adapt_data(script, loader, schedule.batches_per_shard)
    devices = recipe.job_devices(schedule.batch_size, trainer.args.gradient_accumulation_steps, 1)
    declare_recipe(recipe, trainer, loader, read_schedule(recipe, call, loader, devices))
    apply_spec(recipe, trainer)
    report_unsupported(script, call)
    if devices > 1:
        refuse_world_size_in_callbacks(script, trainer, devices)
    script.functions["setup"] = RankSetup(script, call, schedule).setup
    script.functions["step"] = lambda state, batches, progress: state["loop"].step(
        batches, progress
    )
    script.wants_to_stop = lambda state: state["loop"].stops_early()
    script.load_loss_form = lambda state, stored: continue_job(state["loop"], stored)
    if evaluates(trainer):
        adapt_validation(script, trainer.eval_dataset)
    script.save_model_files = functools.partial(save_model_files, trainer)


def adapt_data(script: Script, loader: Any, accumulation: int) -> None:
    """`accumulation` is the number of batches that a rank gets in a step."""
    # Expose the collator as a global of the script, because Convoy searches the globals for random
    # generators to seed.
    vars(script.module)["data_collator()"] = loader.collate_fn
    script.functions["dataset"] = lambda: loader.dataset
    script.functions["collate"] = collate_in_batches(script, loader.collate_fn, accumulation)
    sampler = sampler_of(loader)
    if script.has_sampler and sampler is loader.batch_sampler and accumulation > 1:
        script.functions["sampler"] = lambda _dataset: StepSampler(sampler, accumulation)
    elif script.has_sampler:
        script.functions["sampler"] = lambda _dataset: sampler
    # Convoy's own shuffling replaces a plain shuffle. Any other order needs `python.sampler`.
    is_plain_shuffle = (
        isinstance(sampler, data.RandomSampler)
        and len(sampler) == len(loader.dataset)
        and not sampler.replacement
    )
    if not is_plain_shuffle:
        need("python.sampler", True)
        if not script.has_sampler:
            script.refuse_unless_accepted(
                "python.sampler",
                f"the Trainer's {type(sampler).__name__} is not used",
                "to use it, set python.sampler = true",
            )


class StepSampler:
    """Joins the batches of a batch sampler that one step accumulates."""

    def __init__(self, sampler: Any, accumulation: int) -> None:
        # Convoy calls `set_epoch` of an attribute with this name.
        self.sampler = sampler
        self.accumulation = accumulation

    def __len__(self) -> int:
        return math.ceil(len(self.sampler) / self.accumulation)

    def __iter__(self) -> Iterator[list[Any]]:
        batches = iter(self.sampler)
        while accumulated := list(itertools.islice(batches, self.accumulation)):
            yield list(itertools.chain.from_iterable(accumulated))


def adapt_validation(script: Script, dataset: Any) -> None:
    script.step_metrics = lambda state: state["record"].metrics
    script.sample_metrics = lambda state: state["loop"].sample_metrics()
    datasets = dataset.values() if isinstance(dataset, dict) else [dataset]
    # A streamed dataset has no length.
    lengths = list(map(batch_count, datasets))
    script.step_validation_samples = sum(length or 1 for length in lengths)
    script.has_uncounted_validation = None in lengths


def remove_collator_seed(collator: Any) -> None:
    """With a seed, the collator creates a generator in each process. Without one it draws from
    torch's, which Convoy seeds for each batch.
    """
    if isinstance(collator, transformers.DataCollatorForLanguageModeling):
        collator.seed = None
        collator.generator = None


def save_model_files(trainer: Any, folder: Path) -> None:
    """Saves the files that `from_pretrained` needs besides the weights."""
    model = trainer.model
    if isinstance(model, transformers.PreTrainedModel):
        config = copy.deepcopy(model.config)
        config.architectures = [type(model).__name__]
        config.save_pretrained(folder)
        if model.can_generate():
            # Avoid `save_pretrained`, which raises an error for settings that `generate` only
            # warns about.
            model.generation_config.to_json_file(folder / transformers.utils.GENERATION_CONFIG_NAME)
    processor = trainer.processing_class
    if processor is None:
        processor = getattr(trainer.data_collator, "tokenizer", None)
    if hasattr(processor, "save_pretrained"):
        processor.save_pretrained(folder)
