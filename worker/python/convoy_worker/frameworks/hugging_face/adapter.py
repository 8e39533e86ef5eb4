"""Runs a script with a Hugging Face `Trainer`, which `script.takeover` has stopped at `train()`.

This module supplies what both forms share: the data, the spec's settings and the model's files.
`loss_form` and `step_form` add the functions that train, and `forms` says which a script needs.

Convoy forms the batches, so the Trainer's training loader is never iterated: it supplies only its
dataset, its collate function and its settings, and optionally the sampler.
"""

import copy
import functools
from pathlib import Path
from typing import Any

import transformers
from torch.utils import data

from convoy_worker.data.pipelines.reading import is_streamed
from convoy_worker.frameworks import streams
from convoy_worker.frameworks.hugging_face import loss_form, step_form
from convoy_worker.frameworks.hugging_face.forms import (
    check_form,
    check_last_step,
    report_unsupported,
)
from convoy_worker.frameworks.hugging_face.recipe import declare_recipe, read_schedule
from convoy_worker.frameworks.recipe import Recipe, sampler_of
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall


def adapt(script: Script, call: TrainerCall) -> None:
    """Adds the functions to `script`. `call` is its intercepted call of `Trainer.train()`."""
    check_form(script, call)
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
        loader = streams.training_loader(script, loss_form.unwrapped(loader), limits)
    adapt_data(script, loader)
    schedule = read_schedule(call, loader)
    recipe = Recipe(script)
    devices = recipe.job_devices(schedule.batch_size, trainer.args.gradient_accumulation_steps, 1)
    job_schedule = read_schedule(call, loader, devices)
    check_last_step(script, loader, job_schedule)
    if script.form == "loss":
        recipe.check_accumulation(loader, trainer.args.gradient_accumulation_steps, devices)
    declare_recipe(recipe, trainer, loader, job_schedule)
    report_unsupported(script, call)
    if script.form == "step":
        step_form.adapt(script, call, loader, schedule)
    else:
        loss_form.adapt(script, call, loader)
    script.save_model_files = functools.partial(save_model_files, trainer)


def adapt_data(script: Script, loader: Any) -> None:
    # Expose the collator as a global of the script, because Convoy searches the globals for random
    # generators to seed.
    vars(script.module)["data_collator()"] = loader.collate_fn
    script.functions["dataset"] = lambda: loader.dataset
    sampler = sampler_of(loader)
    if script.has_sampler:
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
