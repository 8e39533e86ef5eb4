"""Explains why the model of a Hugging Face `Trainer` returned no loss."""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

import transformers

from convoy_worker.process.errors import classify, list_names
from convoy_worker.process.known_errors import Note


@contextlib.contextmanager
def explaining_missing_loss(trainer: Any, inputs: Any) -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        if "did not return a loss" in str(error):
            raise classify(error, explain_missing_loss(trainer, inputs)) from None
        raise


def explain_missing_loss(trainer: Any, inputs: Any) -> Note | None:
    if not trainer.label_names and isinstance(trainer.model, transformers.PreTrainedModel):
        return Note(
            f"{type(trainer.model).__name__} takes no labels",
            ["use a class with a head for the task, such as AutoModelForSequenceClassification"],
        )
    missing = [f"`{name}`" for name in trainer.label_names or ["labels"] if name not in inputs]
    if not missing:
        return None
    cause = f"the batch has no {list_names(missing)}"
    if dropped := [name for name in columns_of(trainer.train_dataset) if name not in inputs]:
        cause += f", and these columns were dropped: {list_names(dropped)}"
    cures = [f"put the targets in the dataset under the name {list_names(missing)}"]
    if type(trainer.model).__name__.endswith(("CausalLM", "MaskedLM", "LMHeadModel")):
        cures.append("or let a DataCollatorForLanguageModeling make them, as the data_collator")
    return Note(cause, cures)


def columns_of(dataset: Any) -> list[str]:
    """The keys of the first sample. A failure to read it must not hide the missing loss."""
    with contextlib.suppress(Exception):
        if isinstance(sample := dataset[0], Mapping):
            return list(map(str, sample))
    return []
