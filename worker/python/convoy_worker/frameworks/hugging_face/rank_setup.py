"""Gives each rank a copy of the script's Hugging Face `Trainer`, ready for its first step."""

import contextlib
from typing import Any, NoReturn

import transformers
from accelerate.state import AcceleratorState
from accelerate.utils import AutocastKwargs

from convoy_worker.data.pipelines.repeatable import with_fixed_order
from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.hugging_face.hooks import running_callbacks
from convoy_worker.frameworks.hugging_face.loop import Loop
from convoy_worker.frameworks.hugging_face.recipe import Schedule
from convoy_worker.frameworks.hugging_face.trainer_state import copier_for, state_of
from convoy_worker.objects.attributes import Attributes
from convoy_worker.patches import replacing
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


class Prepared(BaseException):
    """Ends the Trainer's loop when it is about to train."""


class RankSetup:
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
    """Accelerate's name for it. Only the Trainer need ask for fp16."""
    if script.training["precision"] == "bf16":
        return "bf16"
    return "fp16" if arguments.fp16 or script.training["precision"] == "f16" else "no"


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
    if hasattr(trainer, "model_preparation_time"):
        trainer.model_preparation_time = 0.0
    vars(trainer).pop("_eval_dataloaders", None)
    trainer.callback_handler.eval_dataloader = None
