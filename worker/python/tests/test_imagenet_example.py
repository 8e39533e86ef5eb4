"""The example `imagenet.py` refuses the flags that it doesn't follow, and timm loads its model."""

import json
import runpy
import shutil
import sys
from pathlib import Path

import pytest
import torch
from convoy_worker import interface
from convoy_worker.state.format import MODEL_PREFIX
from support.package import ROOT

EXAMPLE = ROOT / "deploy/examples/python/imagenet.py"
ARGUMENTS = "--data-dir data --model test_resnet --num-classes 2 --img-size 32 --lr 0.1"
REFUSALS = {
    "--epochs 90": "set training.epochs",
    "--batch-size=64": "set training.global_batch",
    "--aug-repeats 3": "not supported: --aug-repeats 3",
    "--model-ema-d 0.9": "not supported: --model-ema-d",
    "--sched step": "invalid choice: 'step'",
    "--amp": "--amp needs --amp-dtype bfloat16",
}


@pytest.fixture(scope="session")
def timm():
    """The environments with the oldest and newest versions lack it."""
    return pytest.importorskip("timm")


def write_example(project, flags):
    from PIL import Image

    shutil.copy(EXAMPLE, "train.py")
    for split in ("train", "val"):
        for color in ("red", "blue"):
            folder = Path("data", split, color)
            folder.mkdir(parents=True)
            for index in range(8):
                Image.new("RGB", (40, 40), color).save(folder / f"{index}.png")
    python = {"arguments": f"{ARGUMENTS} {flags}".split()}
    return project.set(python=python, training={"global_batch": 8, "data_shards": 2})


def build_runner(project):
    runner = interface.import_script(json.dumps(project.spec), False, False, None, 2)
    runner.build(2, 8, 0, None)
    return runner


def assert_same_weights(first, second):
    torch.testing.assert_close(first.state_dict(), second.state_dict(), rtol=0, atol=0)


@pytest.mark.parametrize("flags", REFUSALS)
def test_flag_that_is_not_followed_is_refused(timm, flags, capsys):
    sys.argv = f"imagenet.py {ARGUMENTS} {flags}".split()
    with pytest.raises(SystemExit):
        runpy.run_path(EXAMPLE)
    assert REFUSALS[flags] in capsys.readouterr().err


@pytest.mark.parametrize("flags", ["", "--model-ema", "--model-ema --torchcompile eager"])
def test_timm_loads_the_tensors_that_fetch_writes(project, timm, flags):
    from safetensors.torch import save_file

    runner = build_runner(write_example(project, flags))
    validated = runner.model.ema.module if flags else runner.model
    # This makes an average differ from the trained network.
    torch.nn.init.ones_(validated.fc.bias)
    fetched = {}
    for name, tensor in runner.state_tensors("").items():
        if name.startswith(MODEL_PREFIX):
            fetched[name.removeprefix(MODEL_PREFIX)] = tensor
    save_file(fetched, "model.safetensors")

    loaded = timm.create_model("test_resnet", num_classes=2, checkpoint_path="model.safetensors")
    assert_same_weights(loaded, validated)


def test_state_restores_both_the_trained_weights_and_their_average(project, timm):
    runner = build_runner(write_example(project, "--model-ema"))
    biases = [runner.model.network.fc.bias, runner.model.ema.module.fc.bias]
    torch.nn.init.constant_(biases[0], 1)
    torch.nn.init.constant_(biases[1], 2)
    saved = {name: tensor.clone() for name, tensor in runner.state_tensors("").items()}
    for bias in biases:
        torch.nn.init.zeros_(bias)

    runner.load_state(saved, False)
    assert [bias.tolist() for bias in biases] == [[1, 1], [2, 2]]


def test_long_whole_recipe_passes_the_checks(project, timm):
    flags = "--model-ema --mixup 0.2 --cutmix 1 --aa rand-m7 --amp --amp-dtype bfloat16"
    (finding,) = write_example(project, flags).findings().splitlines()
    assert finding.startswith("`convoy fetch` leaves out trained;")
