"""A script for Hugging Face's Trainer that knows nothing of Convoy."""

import json
import os
import signal
from pathlib import Path

import torch
import transformers


class Pictures(torch.utils.data.Dataset):
    def __init__(self, samples):
        self.pictures = torch.randn(
            samples, 3, 8, 8, generator=torch.Generator().manual_seed(samples)
        )

    def __len__(self):
        return len(self.pictures)

    def __getitem__(self, index):
        picture = self.pictures[index]
        return {
            "pixel_values": picture,
            "labels": int(picture.mean((1, 2)).argmax()),
            "unused": "text",
        }


class LoggingTrainer(transformers.Trainer):
    def compute_loss(self, model, inputs, *arguments, **options):
        self.log({"brightness": inputs["pixel_values"].mean().item()})
        if self.state.global_step == 3 and model.training:
            try:
                os.unlink("3.kill")
                os.kill(os.getpid(), signal.SIGKILL)
            except FileNotFoundError:
                pass
        loss = super().compute_loss(model, inputs, *arguments, **options)
        # Unlike the model's loss, this term ignores the number of items in the step.
        return loss + model.classifier.weight.square().sum() if model.training else loss


class Bell(transformers.TrainerCallback):
    pass


def compute_metrics(prediction):
    assert len(prediction.label_ids) == 11, "this metric needs all samples"
    correct = prediction.predictions.argmax(1) == prediction.label_ids
    return {
        "accuracy": correct.mean(),
        "first_logit": prediction.predictions[0, 0],
        "last_logit": prediction.predictions[-1, 0],
    }


def main():
    # Many scripts keep it in a global.
    global trainer
    (arguments,) = transformers.HfArgumentParser(
        transformers.TrainingArguments
    ).parse_args_into_dataclasses()
    transformers.set_seed(arguments.seed)
    config = transformers.ViTConfig(
        hidden_size=8,
        num_hidden_layers=1,
        num_attention_heads=2,
        intermediate_size=8,
        image_size=8,
        patch_size=4,
        num_labels=3,
    )
    trainer = LoggingTrainer(
        transformers.ViTForImageClassification(config),
        arguments,
        train_dataset=Pictures(16),
        eval_dataset=Pictures(11),
        processing_class=transformers.ViTImageProcessor(),
        compute_metrics=compute_metrics,
        callbacks=[Bell(), transformers.EarlyStoppingCallback(50)],
    )
    trainer.train()
    if not Path("data/fetched").exists():
        return
    fetched = transformers.AutoModelForImageClassification.from_pretrained("data/fetched")
    transformers.AutoImageProcessor.from_pretrained("data/fetched")
    torch.testing.assert_close(fetched.state_dict(), trainer.model.state_dict(), atol=1e-5, rtol=0)
    summary = json.loads(Path("summary.json").read_text())
    ours = summary["metrics"] | {"loss": summary["test_loss"], "accuracy": summary["test_accuracy"]}
    theirs = trainer.evaluate()
    torch.testing.assert_close(
        ours, {name: float(theirs[f"eval_{name}"]) for name in ours}, atol=1e-5, rtol=0
    )


if __name__ == "__main__":
    main()
