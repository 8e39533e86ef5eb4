"""Divides the work of a Hugging Face Trainer's `evaluation_loop` among the ranks.

The Trainer's distributed evaluation repeats samples to fill its batches, which changes the metrics.
Here, each rank instead predicts some of the batches of a single process, and the ranks exchange
the results. Each then runs the real loop over all batches, with those results as its predictions.
"""

import contextlib
import functools
import itertools
import types
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import torch
from accelerate.data_loader import DataLoaderDispatcher, DataLoaderShard, DataLoaderStateMixin
from accelerate.state import GradientState
from torch.utils import data
from transformers.trainer_pt_utils import find_batch_size

from convoy_worker.data.pipelines.repeatable import with_fixed_order
from convoy_worker.distributed.exchanges import Gather
from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.hugging_face.hooks import overridden_methods
from convoy_worker.frameworks.hugging_face.outputs import copy_to_host
from convoy_worker.patches import hugging_face as patches
from convoy_worker.patches import replacing
from convoy_worker.script import hook_files
from convoy_worker.script.script import Script
from convoy_worker.script.seeding import Seeder
from convoy_worker.state.encoding import Decoder, Encoder
from convoy_worker.tensors.packing import pack, unpack

# The batches of an evaluation whose values don't matter.
SAMPLE_BATCHES = 2


class Prediction(NamedTuple):
    # The entries of the batch that `compute_metrics` gets.
    inputs: dict[str, Any]
    # The loss, the logits and the labels.
    outputs: tuple[Any, Any, Any]
    samples: int | None


def is_divisible(trainer: Any) -> bool:
    """Whether the metrics depend only on what `prediction_step` returns. An overridden method may
    also collect values in the Trainer, which would then cover only one rank's batches.
    """
    if overridden_methods(trainer, ["evaluation_loop", "prediction_step"]):
        return False
    may_collect = overridden_methods(trainer, ["compute_loss"])
    may_report = overridden_methods(trainer, ["log", "evaluate"])
    # With `batch_eval_metrics`, all predictions together may not fit into memory.
    return not (may_collect and may_report) and not trainer.args.batch_eval_metrics


class SplitEvaluation:
    """An instance takes the place of the Trainer's `evaluation_loop`."""

    def __init__(self, script: Script, trainer: Any, seeder: Seeder) -> None:
        self.script = script
        self.trainer = trainer
        self.seeder = seeder
        self.is_divisible = is_divisible(trainer)
        # An overridden `evaluate` may match the predictions with its own list of samples.
        self.may_shorten = not overridden_methods(trainer, ["evaluate"])
        # Set while the loop runs only to find the names of the metrics.
        self.is_sample = False
        self.is_in_callback = False
        # The samples that the loop's latest evaluation has measured, in all its datasets.
        self.samples = 0
        # This comes last, since it would count as an overridden method.
        self.original = patches.replace_in(trainer, patches.EVALUATION_LOOP, self)

    def __call__(self, dataloader: Any, *arguments: Any, **options: Any) -> Any:
        output = self.evaluate(dataloader, *arguments, **options)
        if not self.is_in_callback:
            self.samples += getattr(output, "num_samples", None) or 0
        return output

    def evaluate(self, dataloader: Any, *arguments: Any, **options: Any) -> Any:
        self.script.note_validation_batch()
        self.seeder.seed("evaluation")
        if is_dispatched(dataloader):
            # It would wait for the first process to send its batches, but each rank reads its own.
            device = self.trainer.args.device
            dataloader.state = types.SimpleNamespace(
                process_index=0, num_processes=1, device=device
            )
        if not (
            self.is_divisible and (has_indexed_batches(dataloader) or is_dispatched(dataloader))
        ):
            return self.original(with_fixed_order(dataloader), *arguments, **options)
        # The names of the script's own metrics may depend on the data.
        is_short = self.trainer.compute_metrics is None if self.is_sample else self.script.is_trial
        if is_short and self.may_shorten:
            # `compute_metrics` may require all samples.
            with contextlib.suppress(Exception):
                return self.run(dataloader, SAMPLE_BATCHES, *arguments, **options)
        if len(self.ranks()) == 1:
            return self.original(dataloader, *arguments, **options)
        return self.run(dataloader, None, *arguments, **options)

    def ranks(self) -> list[int]:
        """The ranks that share this evaluation. A callback may start one on only some ranks."""
        if self.is_in_callback:
            return [Rank.current.index]
        lockstep = Rank.current.lockstep
        assert lockstep
        # A check runs only some ranks.
        return list(lockstep.peers.ranks)

    def run(
        self,
        dataloader: Any,
        max_batches: int | None,
        description: str,
        prediction_loss_only: bool | None = None,
        ignore_keys: list[str] | None = None,
        metric_key_prefix: str = "eval",
    ) -> Any:
        trainer = self.trainer
        if prediction_loss_only is None:
            prediction_loss_only = trainer.args.prediction_loss_only

        def predict(batch: Any) -> Any:
            return trainer.prediction_step(
                trainer.model, batch, prediction_loss_only, ignore_keys=ignore_keys
            )

        replay = Replay(dataloader, self.predict_all(dataloader, max_batches, predict))
        # The ranks have drawn different random numbers.
        self.seeder.seed("metrics", trainer.state.global_step)
        with replacing(trainer, prediction_step=replay.predict, preprocess_logits_for_metrics=None):
            output = self.original(
                replay, description, prediction_loss_only, ignore_keys, metric_key_prefix
            )
        trainer.callback_handler.eval_dataloader = dataloader
        if not is_dispatched(dataloader):
            return output
        # The Trainer has estimated the samples of the stream from the length of the replay.
        samples = sum(prediction.samples or 0 for prediction in replay.predictions)
        return output._replace(num_samples=samples)

    def predict_all(
        self, dataloader: Any, max_batches: int | None, predict: Callable[[Any], Any]
    ) -> list[Prediction]:
        self.trainer.model.eval()
        self.trainer.optimizer.eval()
        ranks = self.ranks()
        own = {}
        for number, load in enumerate(itertools.islice(self.batches(dataloader), max_batches)):
            if ranks[number % len(ranks)] == Rank.current.index:
                self.script.note_validation_batch()
                self.seeder.seed("evaluation", number)
                is_divided = len(ranks) > 1
                with hook_files.on_own_samples() if is_divided else contextlib.nullcontext():
                    own[number] = self.predict_one(load(), predict)
        everything = gather_entries(own) if len(ranks) > 1 else own
        return [Prediction(*everything[number]) for number in sorted(everything)]

    def batches(self, dataloader: Any) -> Iterator[Callable[[], Any]]:
        """Yields a function that loads each batch. Of a stream, each rank must read all."""
        if not is_dispatched(dataloader):
            for keys in list(dataloader.batch_sampler):
                yield functools.partial(load_batch, dataloader, keys)
            return
        for number, batch in enumerate(dataloader.base_dataloader):
            yield functools.partial(lambda loaded: loaded, batch)
            # One of the ranks may have drawn random numbers, but all must read the same batches.
            self.seeder.seed("validation stream", number)

    def predict_one(self, batch: Any, predict: Callable[[Any], Any]) -> Any:
        trainer = self.trainer
        samples = find_batch_size(batch)
        loss, logits, labels = predict(batch)
        if logits is not None and trainer.preprocess_logits_for_metrics:
            logits = trainer.preprocess_logits_for_metrics(logits, labels)
        inputs = {}
        if "inputs" in trainer.args.include_for_metrics:
            name = getattr(trainer.model, "main_input_name", "input_ids")
            inputs[name] = batch[name]
        return copy_to_host(Prediction(inputs, (loss, logits, labels), samples))


class Replay(DataLoaderStateMixin):
    """Stands in for a loader whose batches have been predicted. The base class tells Accelerate the
    size of the last batch.
    """

    def __init__(self, loader: Any, predictions: list[Prediction]) -> None:
        self.loader = loader
        self.predictions = predictions
        self.gradient_state = GradientState()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.loader, name)

    def __len__(self) -> int:
        return len(self.predictions)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        self.begin()
        try:
            for prediction in self.predictions:
                self.current = prediction
                self.end_of_dataloader = prediction is self.predictions[-1]
                if self.end_of_dataloader and is_dispatched(self.loader):
                    self.remainder = prediction.samples
                yield prediction.inputs
        finally:
            self.end()

    def predict(self, *_arguments: Any, **_options: Any) -> tuple[Any, Any, Any]:
        return self.current.outputs


def has_indexed_batches(loader: Any) -> bool:
    """Whether any batch of the loader can be loaded without the others."""
    return (
        type(loader) is DataLoaderShard
        and loader.batch_sampler is not None
        and not isinstance(loader.dataset, data.IterableDataset)
    )


def is_dispatched(loader: Any) -> bool:
    """Whether this is the kind of loader that Accelerate makes for a stream."""
    return type(loader) is DataLoaderDispatcher


def load_batch(loader: Any, keys: list[Any]) -> Any:
    (batch,) = data.DataLoader(loader.dataset, batch_sampler=[keys], collate_fn=loader.collate_fn)
    return batch


def gather_entries(own: dict[int, Any]) -> dict[int, Any]:
    """Merges the dicts of all ranks."""
    packed = pack(Encoder(own).tensors)
    length = torch.tensor(len(packed), device="cpu")
    max_length = int(Gather("the size of the evaluation's predictions", length).send().max())
    padded = torch.nn.functional.pad(packed, (0, max_length - len(packed)))
    merged: dict[int, Any] = {}
    for words in Gather("the evaluation's predictions", padded).send():
        merged |= Decoder(unpack(words), Rank.world.device, {}).value
    return merged
