"""What the adapter for the Trainer of transformers takes from a script, and what it refuses."""

from pathlib import Path

import pytest
from support.projects import assert_contains

pytestmark = pytest.mark.usefixtures("transformers")


def test_long_spec_that_differs_from_the_trainer_is_refused(project):
    arguments = (
        "--output_dir data/out --eval_strategy epoch --per_device_train_batch_size 16 "
        "--num_train_epochs 7 --max_grad_norm 0 --bf16 --metric_for_best_model loss"
    )
    project.write("hugging_face_main.py")
    project.set(python={"main": True, "arguments": arguments.split(), "clip_norm": 0.05})
    assert_contains(
        project.refusal(),
        "training.epochs = 7, but the spec has 4",
        "python.clip_norm = 0.05, but the script's Trainer does not use it",
        'implies training.precision = "bf16"',
    )


def test_long_loss_may_change_the_weights_and_count_its_calls(project):
    code = """
plain_loss = LoggingTrainer.compute_loss
def compute_loss(self, model, *arguments, **options):
    self.calls = getattr(self, "calls", 0) + 1
    model.classifier.bias.data += 1 / self.calls
    return plain_loss(self, model, *arguments, **options)
LoggingTrainer.compute_loss = compute_loss"""
    project.write("hugging_face_main.py").insert_before('if __name__ == "__main__":', code)
    arguments = "--output_dir data/out --eval_strategy epoch --metric_for_best_model loss"
    project.set(python={"main": True, "arguments": arguments.split()})
    project.set(training={"epochs": 3, "global_batch": 8, "data_shards": 1, "best_by": "loss"})
    assert not project.findings()


def test_long_generator_keeps_its_precision_lengths_and_configurations(project):
    project.write("hugging_face_generator.py")
    project.set(python={"main": True})
    project.set(training={"precision": "bf16", "global_batch": 8, "data_shards": 1, "epochs": 2})
    assert not project.refusal()
    # A check keeps what it writes in a scratch folder.
    files = {file.name: file for file in Path("data/files").rglob("*.json")}
    assert '"min_length": 24' in files["generation_config.json"].read_text()
    assert "tokenizer.json" in files
