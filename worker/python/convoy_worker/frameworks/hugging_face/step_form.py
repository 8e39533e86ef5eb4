"""Runs the script of a Hugging Face `Trainer` in the "step" form, in which each rank has a copy of
the Trainer. This module builds the ranks, and `loop` trains them.
"""

import contextlib
import itertools
import math
import re
from collections.abc import Iterator
from typing import Any, NoReturn

import transformers
from accelerate.state import AcceleratorState
from accelerate.utils import AutocastKwargs

from convoy_worker.data.pipelines.repeatable import with_fixed_order
from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks import streams
from convoy_worker.frameworks.batches import collate_in_batches
from convoy_worker.frameworks.hugging_face.customization import running_callbacks, training_events
from convoy_worker.frameworks.hugging_face.loop import Loop
from convoy_worker.frameworks.hugging_face.recipe import Schedule, evaluates
from convoy_worker.frameworks.hugging_face.trainer_state import copier_for, state_of
from convoy_worker.frameworks.recipe import batch_count, class_names, sampler_of
from convoy_worker.patches import replacing
from convoy_worker.process.errors import Code
from convoy_worker.script.attributes import Attributes
from convoy_worker.script.script import Script
from convoy_worker.script.seeding import Seeder
from convoy_worker.script.takeover import TrainerCall

# The Trainer loads its validation batches within a step, where a worker must not fork.
LOADER_ARGUMENTS = {
    "dataloader_multiprocessing_context": None,
    "dataloader_num_workers": 0,
    "dataloader_persistent_workers": False,
    "dataloader_pin_memory": False,
    "dataloader_prefetch_factor": None,
}
# The names of functions with which a callback reads a checkpoint, or sends it elsewhere.
READING_NAME = re.compile(
    r"(\w*_)?(archive|copy(2|file|tree)|load|move|push|r?sync|upload)(_\w*)?"
    r"|add_dir|add_file|from_pretrained|iterdir|listdir|log_artifacts?|r?glob|subprocess|system"
)


def adapt(script: Script, call: TrainerCall, loader: Any, schedule: Schedule) -> None:
    streams.reject_test_files(script)
    trainer = call.trainer
    accumulation = trainer.args.gradient_accumulation_steps
    script.functions.update(
        setup=StepForm(script, call, schedule).setup,
        step=lambda state, batches, progress: state["loop"].step(batches, progress),
        collate=collate_in_batches(script, loader.collate_fn, accumulation),
    )
    sampler = sampler_of(loader)
    if script.has_sampler and sampler is loader.batch_sampler and accumulation > 1:
        script.functions["sampler"] = lambda _dataset: StepSampler(sampler, accumulation)
    script.wants_to_stop = lambda state: state["loop"].stops_early()
    if evaluates(trainer):
        script.step_metrics = lambda state: state["record"].metrics
        script.sample_metrics = lambda state: state["loop"].sample_metrics()
        script.step_validation_samples = count_samples(trainer.eval_dataset)
        script.has_uncounted_validation = lacks_length(trainer.eval_dataset)
    savers = [
        callback
        for callback in running_callbacks(trainer)
        if "on_save" in training_events(callback)
    ]
    problem = "Convoy saves the checkpoints during training, so on_save() gets an empty folder in"
    readers = [callback for callback in savers if may_read_checkpoint(callback)]
    script.refuse_all(
        "on_save",
        problem,
        class_names(readers),
        "use the checkpoints after train() has returned, which writes those that the job has kept",
    )
    others = [callback for callback in savers if callback not in readers]
    script.warn_of(problem, class_names(others), code=Code.IGNORED_CODE)


def may_read_checkpoint(callback: Any) -> bool:
    """Guesses from the names in `on_save`, and in the callback's methods that it calls."""

    def names_in(method: str) -> tuple[str, ...]:
        code = getattr(getattr(type(callback), method, None), "__code__", None)
        return code.co_names if code else ()

    own_names = names_in("on_save")
    names = itertools.chain(own_names, *map(names_in, own_names))
    return any(map(READING_NAME.fullmatch, names))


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


class Prepared(BaseException):
    """Ends the Trainer's loop when it is about to train."""


class StepForm:
    def __init__(self, script: Script, call: TrainerCall, schedule: Schedule) -> None:
        self.script = script
        self.call = call
        self.schedule = schedule
        trainer = call.trainer
        adjust_for_ranks(trainer, mixed_precision(script, trainer.args))
        self.copier = copier_for(script, trainer)
        # Steps load validation batches, so they also need the generators of the shared data.
        roots = {
            name: getattr(trainer, name)
            for name in ("eval_dataset", "train_dataset", "data_collator")
        }
        self.seeder = Seeder(script.training["seed"])
        self.seeder.find_generators(Attributes(roots, script.modules()))

    def setup(self) -> dict[str, Any]:
        """Returns the state of one rank."""
        trainer = self.copier.copy()["trainer"]
        trainer.create_accelerator_and_postprocess()
        # The cache would keep a weight that was cast without gradients, or before the update.
        trainer.accelerator.autocast_handler = AutocastKwargs(cache_enabled=False)
        self.call.restore_generators()
        self.prepare(trainer)
        # Accelerate counts every rank as the first of its machine.
        trainer.state.is_local_process_zero = Rank.current.index == 0
        loop = Loop(self.script, trainer, self.schedule, self.seeder, self.call.arguments)
        loop.begin_training()
        state = state_of(self.copier, trainer)
        loop.record = state["record"]
        return state | {"loop": loop}

    def prepare(self, trainer: Any) -> None:
        """Runs the Trainer's own loop until `on_train_begin`. That creates the optimizer, the
        scheduler and the `TrainerState`, and loads them from `resume_from_checkpoint`.
        """

        def interrupt(*_arguments: Any, **_options: Any) -> NoReturn:
            raise Prepared

        arguments = {"args": trainer.args, "batch_size": trainer._train_batch_size}
        # The spec decides the length.
        steps = self.schedule.first_step + self.script.steps
        with (
            replacing(trainer.args, max_steps=steps),
            replacing(trainer.callback_handler, on_train_begin=interrupt),
            contextlib.suppress(Prepared),
        ):
            transformers.Trainer._inner_training_loop(trainer, **self.call.arguments | arguments)


def mixed_precision(script: Script, arguments: Any) -> str:
    """Accelerate's name for it. The spec decides on bf16, but can't ask for fp16 in this form."""
    if script.training["precision"] == "bf16":
        return "bf16"
    return "fp16" if arguments.fp16 else "no"


def adjust_for_ranks(trainer: Any, precision: str) -> None:
    """Changes the script's Trainer, before it is copied."""
    trainer.callback_handler.callbacks = running_callbacks(trainer)
    if isinstance(trainer.eval_dataset, dict):
        for name, dataset in trainer.eval_dataset.items():
            trainer.eval_dataset[name] = with_fixed_order(dataset)
    else:
        trainer.eval_dataset = with_fixed_order(trainer.eval_dataset)
    arguments = trainer.args
    vars(arguments).update(LOADER_ARGUMENTS)
    arguments.auto_find_batch_size = False
    # `Loop` counts the tokens of all ranks, in a way that suits any `compute_loss`.
    arguments.average_tokens_across_devices = False
    arguments.bf16 = precision == "bf16"
    arguments.fp16 = precision == "fp16"
    arguments.mixed_precision = precision
    AcceleratorState._shared_state["_mixed_precision"] = precision
    # The rest differs between processes, or is left from an evaluation before `train()`.
    trainer._memory_tracker.skip_memory_metrics = True
    vars(trainer).pop("model_preparation_time", None)
    vars(trainer).pop("_eval_dataloaders", None)
    trainer.callback_handler.eval_dataloader = None


def count_samples(dataset: Any) -> int:
    if isinstance(dataset, dict):
        return sum(map(count_samples, dataset.values()))
    # A streamed dataset has no length.
    return batch_count(dataset) or 1


def lacks_length(dataset: Any) -> bool:
    if isinstance(dataset, dict):
        return any(map(lacks_length, dataset.values()))
    return batch_count(dataset) is None
