"""What the adapter for the Trainer of transformers takes from a script, and what it refuses."""

from pathlib import Path

import pytest
from support.projects import assert_contains

pytestmark = pytest.mark.usefixtures("transformers")


def test_long_spec_that_differs_from_the_trainer_is_refused(project):
    arguments = (
        "--output_dir data/out --eval_strategy epoch --per_device_train_batch_size 16 "
        "--num_train_epochs 7 --max_grad_norm 0 --bf16"
    )
    project.write("hugging_face_main.py")
    project.set(python={"main": True, "arguments": arguments.split(), "clip_norm": 0.05})
    assert_contains(
        project.refusal(),
        "training.epochs = 7, but the spec has 4",
        "python.clip_norm = 0.05, which the script's Trainer does not use",
        'implies training.precision = "bf16"',
    )


def test_long_generator_keeps_its_precision_lengths_and_configurations(project):
    project.write("hugging_face_generator.py")
    project.set(python={"main": True, "accept": ["token_weights"]})
    project.set(training={"precision": "bf16", "global_batch": 8})
    assert_contains(project.refusal(), "validation batches have the size of a data shard")
    # A check keeps what it writes in a scratch folder.
    files = {file.name: file for file in Path("data/files").rglob("*.json")}
    assert '"min_length": 24' in files["generation_config.json"].read_text()
    assert "tokenizer.json" in files
