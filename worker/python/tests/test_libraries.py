"""Loops with Accelerate or Fabric mean what they do under torchrun, and survive kills."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from convoy_worker.tensors.packing import unpack
from support.groups import Group, ScriptFailed, Worker, assert_kills_change_nothing
from support.projects import assert_contains, read_script

SAVING = """
plain_step = step
def step(state, batch, progress):
    loss = plain_step(state, batch, progress)
    saved = {'model': state['model'].state_dict(), 'seen': state['seen']}
    torch.save(saved | {'steps': progress.step + 1}, f'data/rank-{torch.distributed.get_rank()}.pt')
    return loss"""
# Accelerate creates a GradScaler only on a GPU. This one overflows at first, and grows quickly.
ACCELERATE_SCALER = """
def new_accelerator(**options):
    accelerator = Accelerator(**options)
    accelerator.scaler = torch.amp.GradScaler('cpu', 2.0**127, 16.0, 2.0**-8, growth_interval=1)
    return accelerator"""
FABRIC_SCALER = """
from lightning.fabric.plugins import MixedPrecision
def new_fabric(precision):
    scaler = torch.amp.GradScaler('cpu', 4.0, growth_interval=1)
    return Fabric(plugins=MixedPrecision('16-mixed', 'cpu', scaler))"""
GLOBAL_ACCELERATOR = """
shared = Accelerator(gradient_accumulation_steps={})
def new_accelerator(**options):
    return shared"""


@pytest.fixture(scope="session")
def accelerate():
    """Imports Accelerate once for all tests that use it."""
    import accelerate

    return accelerate


def write(project, library, *additions, **parameters):
    python = {"form": "step", "parameters": parameters}
    training = {"data_shards": 2, "global_batch": 8}
    return project.write(f"{library}_loop.py", *additions).set(python=python, training=training)


def assert_equal_to_torchrun(project, hardware):
    """`hardware` is code that lets the script run on two CPU processes without Convoy."""
    environment = os.environ | {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
    Group(project).train(9)
    Path("train.py").write_text(Path("train.py").read_text().replace(SAVING, hardware))
    Path("twin.py").write_text(read_script("torchrun_twin.py"))
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    rendezvous = ["--standalone", "--local-addr=127.0.0.1"]
    parameters = json.dumps(project.spec["python"]["parameters"])
    subprocess.run([*torchrun, *rendezvous, "twin.py", parameters], env=environment, check=True)


def assert_new_worker_continues(project):
    """A worker joins, and the other is killed, in each phase of the accumulation."""
    group = Group(project).train(1)
    for _ in range(4):
        group.add_worker()
        group.workers.reverse()
        group.step(kill_at=1)
        group.train(2)
    assert group.digest() == Group(project).train(group.steps).digest()


def test_accumulation_with_accelerate_passes_the_checks(project, accelerate):
    assert write(project, "accelerate", accumulated=2).findings() == ""


def test_long_accumulation_with_accelerate_continues_on_a_new_worker(project, accelerate):
    assert_new_worker_continues(write(project, "accelerate"))


@pytest.mark.parametrize("library", ["accelerate", "fabric"])
def test_long_kill_at_any_collective_changes_nothing(project, accelerate, lightning, library):
    assert_kills_change_nothing(write(project, library))


@pytest.mark.parametrize("precision", ["no", "bf16"])
def test_long_accelerate_equals_torchrun(project, precision):
    hardware = "import os\nos.environ['ACCELERATE_USE_CPU'] = 'true'"
    hardware += "\nnew_accelerator = Accelerator"
    assert_equal_to_torchrun(write(project, "accelerate", SAVING, precision=precision), hardware)


@pytest.mark.parametrize("precision", ["32-true", "bf16-mixed"])
def test_long_fabric_equals_torchrun(project, precision):
    hardware = "new_fabric = lambda precision: Fabric(devices=2, precision=precision)"
    assert_equal_to_torchrun(write(project, "fabric", SAVING, precision=precision), hardware)


def test_long_scaler_of_accelerate_continues_on_a_new_worker(project, accelerate):
    assert_new_worker_continues(write(project, "accelerate", ACCELERATE_SCALER, accumulated=2))


def test_long_scaler_of_fabric_continues_on_a_new_worker(project, lightning):
    code = """
plain_step = step
def step(state, batch, progress):
    state['seen'].append(state['fabric'].strategy.precision.scaler.get_scale())
    return plain_step(state, batch, progress)"""
    assert_new_worker_continues(write(project, "fabric", FABRIC_SCALER, code))


def test_long_fabric_keeps_its_default_dtype_to_one_rank(project, lightning):
    write(project, "fabric", precision="64-true")
    assert project.findings() == ""
    assert Group(project).train(3).digest() == Group(project, workers=2).train(3).digest()


def test_long_fabric_refuses_a_sharding_strategy_by_name(project, lightning):
    write(project, "fabric", "new_fabric = lambda precision: Fabric(strategy='fsdp')")
    with pytest.raises(ScriptFailed, match="Fabric's strategy fsdp is not supported"):
        Group(project)


def test_global_accelerator_may_not_accumulate(project, accelerate):
    write(project, "accelerate", GLOBAL_ACCELERATOR.format(2))
    with pytest.raises(ScriptFailed, match=r"setup\(\) did not create the Accelerator, so its co"):
        Group(project)


def test_global_accelerator_without_accumulation_gets_a_warning(project, accelerate):
    write(project, "accelerate", GLOBAL_ACCELERATOR.format(1))
    assert_contains(Group(project).warnings(), "an Accelerator that setup() did not create")


def test_evaluation_gathers_each_sample_once(project, accelerate):
    code = """
validation_dataset = dataset
def evaluate(state, batch):
    labels = state['accelerator'].gather_for_metrics(batch[1])
    assert labels.equal(batch[1])
    return {'label': labels.float().mean()}"""
    assert write(project, "accelerate", code).findings() == ""


def test_prepared_loader_in_the_state_is_refused_by_name(project, accelerate):
    code = """
plain_setup = setup
def setup():
    state = plain_setup()
    state['loader'] = state['accelerator'].prepare(torch.utils.data.DataLoader(dataset()))
    return state"""
    with pytest.raises(ScriptFailed, match="the state entry loader is a prepared DataLoader"):
        Group(write(project, "accelerate", code))


def test_fork_gives_its_learning_rate_to_a_prepared_scheduler(project, accelerate, monkeypatch):
    def load_as_fork(worker, packed):
        worker.runner.load_state(unpack(torch.from_numpy(packed)), True)

    monkeypatch.setattr(Worker, "load", load_as_fork)
    code = "def step(state, batch, progress):\n    state['decay'].step()\n"
    code += "    Path('data/rate').write_text(str(state['decay'].get_last_lr()[0]))"
    write(project, "accelerate", "from pathlib import Path", code)
    parent = Group(project).train(2).workers[0].call("save")
    fork = Group(project.set(python={"parameters": {"learning_rate": 0.5}}))
    fork.workers[0].call("load", parent)
    fork.train(1)
    # A prepared scheduler advances once for each of the two ranks.
    assert float(Path("data/rate").read_text()) == pytest.approx(0.5 * 0.98**6)


def test_accelerate_updates_at_the_end_of_each_pass_and_has_one_local_main(project, accelerate):
    code = """
plain_step = step
def step(state, batch, progress):
    loss = plain_step(state, batch, progress)
    if state['accelerator'].is_local_main_process and state['accelerator'].sync_gradients:
        with open('data/updates', 'a') as file:
            print(progress.step + 1, file=file)
    return loss"""
    Group(write(project, "accelerate", code)).train(13)
    assert Path("data/updates").read_text().split() == ["3", "6", "9", "10", "13"]
