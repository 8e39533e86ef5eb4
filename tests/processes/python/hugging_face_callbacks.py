"""A script for Hugging Face's Trainer with stateful callbacks. It knows nothing of Convoy.

Its one argument is a JSON object of TrainingArguments. A test may redefine `customize`.
"""

import copy
import json
import sys
from pathlib import Path

import torch
import transformers
from torch import nn

VOCABULARY = 7


class Tagger(nn.Module):
    """Like a language model, this divides its loss by the labels of the whole step."""

    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(VOCABULARY, 4)
        self.norm = nn.Identity()
        self.head = nn.Linear(4, VOCABULARY)

    def forward(self, input_ids, labels, num_items_in_batch=None, **_):
        logits = self.head(self.norm(self.embedding(input_ids).mT).mT)
        total = nn.functional.cross_entropy(logits.mT, labels, reduction="sum")
        count = labels.ne(-100).sum() if num_items_in_batch is None else num_items_in_batch
        return {"loss": total / count, "logits": logits}


def texts(count):
    """The samples have different numbers of labels."""
    tokens = torch.randint(VOCABULARY, (count, 5), generator=torch.Generator().manual_seed(count))
    labels = tokens.roll(1, 1)
    labels[:, 1:][tokens[:, 1:] < 3] = -100
    return [{"input_ids": row, "labels": own} for row, own in zip(tokens, labels, strict=True)]


class OrderedTrainer(transformers.Trainer):
    def _get_train_sampler(self, *_):
        return torch.utils.data.SequentialSampler(self.train_dataset)


class Averaging(transformers.TrainerCallback):
    """Keeps a moving average of the weights, and continues from it after a bad evaluation."""

    def __init__(self):
        self.average = None
        self.losses = []

    def on_train_begin(self, args, state, control, model, **_):
        self.average = copy.deepcopy(model)
        model.embedding.requires_grad_(False)

    def on_epoch_begin(self, args, state, control, model, **_):
        if state.epoch == 1:
            model.embedding.requires_grad_(True)

    @torch.no_grad()
    def on_step_end(self, args, state, control, model, **_):
        for average, weight in zip(self.average.parameters(), model.parameters(), strict=True):
            average.lerp_(weight, 0.5)

    @torch.no_grad()
    def on_evaluate(self, args, state, control, model, metrics, **_):
        self.losses.append(next(value for name, value in metrics.items() if "loss" in name))
        share = min(self.losses) / sum(self.losses) / len(state.log_history)
        for average, weight in zip(self.average.parameters(), model.parameters(), strict=True):
            weight.lerp_(average, share)


class Events(transformers.TrainerCallback):
    """Writes each event of training to a file."""


def write_event(event):
    def write(_self, args, state, control, logs=None, metrics=None, **_):
        if not state.is_world_process_zero or "total_flos" in (logs or {}):
            return
        values = {
            name: 0 if name.endswith(("runtime", "second")) else value
            for name, value in (logs or metrics or {}).items()
        }
        values |= {"epoch": state.epoch, "step": state.global_step, "steps": state.max_steps}
        values |= {"processes": args.world_size, "operations": state.total_flos}
        # Older versions have already counted a step's first batch when it begins.
        if event != "on_step_begin":
            values["tokens"] = state.num_input_tokens_seen
        with Path("data/events").open("a") as file:
            print(json.dumps([event, vars(control), values]), file=file)

    return write


for event in vars(transformers.TrainerCallback):
    if event.startswith("on_") and event not in ("on_init_end", "on_train_end"):
        setattr(Events, event, write_event(event))


def compute_metrics(prediction):
    positions = torch.arange(len(prediction.label_ids))
    return {
        "accuracy": (prediction.predictions.argmax(2) == prediction.label_ids).mean(),
        "by_position": prediction.predictions[:, 0, 0] @ positions.numpy() / len(positions) ** 2,
    }


def customize(options):
    """Changes the arguments of the Trainer, or its class, which is `options["kind"]`."""


def main():
    usual = {
        "output_dir": "data/out",
        "per_device_train_batch_size": 4,
        "per_device_eval_batch_size": 2,
        "gradient_accumulation_steps": 2,
        "num_train_epochs": 3,
        "learning_rate": 0.05,
        "warmup_steps": 2,
        "max_grad_norm": 0.3,
        "eval_strategy": "epoch",
        "save_strategy": "epoch",
        "logging_steps": 2,
        "report_to": "none",
        "disable_tqdm": True,
        "use_cpu": True,
    }
    arguments = transformers.TrainingArguments(**usual | json.loads(sys.argv[1]))
    transformers.set_seed(0)
    options = {
        "kind": OrderedTrainer,
        "model": Tagger(),
        "train_dataset": texts(24),
        "eval_dataset": texts(7),
        "compute_metrics": compute_metrics,
        "callbacks": [Averaging(), Events()],
    }
    customize(options)
    trainer = options.pop("kind")(args=arguments, **options)
    trainer.train(arguments.resume_from_checkpoint)
    torch.save(trainer.model.state_dict(), "data/weights.pt")


if __name__ == "__main__":
    main()
