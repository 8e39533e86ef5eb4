"""What the adapter for Lightning takes from a script, what it refuses, and what it warns of."""

from pathlib import Path

import pytest
from support.groups import assert_kills_change_nothing
from support.projects import assert_contains, read_script

pytestmark = pytest.mark.usefixtures("lightning")

BATCH_KEYS = ("python.main", "training.global_batch", "training.data_shards")


def test_long_derived_module_is_trained_and_not_its_base(project):
    code = """
class Derived(Module):
    def training_step(self, batch, index):
        raise RuntimeError('the derived step ran')"""
    assert_contains(project.write("lightning_hooks.py", code).error(), "the derived step ran")


def test_long_step_gets_the_batch_index_under_any_name(project):
    code = """
plain_step = Module.training_step
Module.training_step = lambda self, *inputs: plain_step(self, *inputs)"""
    assert project.write("lightning_hooks.py", code).validate()["train_samples"] > 0


def test_long_devices_of_the_trainer_multiply_its_batch_and_need_not_exist(project):
    project.write("lightning_main.py").set(python={"arguments": ["--lr=0.1", "--gpus=2"]})
    chosen = project.set(training={"data_shards": 1}).choose(*BATCH_KEYS)
    assert chosen == dict(zip(BATCH_KEYS, [True, 12, 2], strict=True))


def test_long_module_with_manual_optimization_continues_in_a_fresh_process(project):
    project.write("ranks/lightning_state.py")
    assert "is not saved in checkpoints" not in project.warnings()


def test_long_hydra_gets_its_overrides_and_writes_nothing_beside_the_script(project):
    main = """
import hydra
@hydra.main(version_base=None)
def main(config):
    pl.Trainer(max_epochs=config.epochs, logger=False).fit(Module())
if __name__ == '__main__':
    main()"""
    project.write("lightning_hooks.py", main)
    project.set(python={"main": True, "arguments": ["+epochs=7"]})
    assert project.choose("training.epochs") == {"training.epochs": 7}
    assert not Path("outputs").exists()


@pytest.mark.parametrize("devices", [1, 4])
def test_long_order_and_durations_in_the_logs_of_several_ranks_pass_the_check(project, devices):
    main = f"""
import time
def on_train_batch_end(self, *_):
    self.log("seconds", time.perf_counter(), on_epoch=True, sync_dist=True)
Module.on_train_batch_end = on_train_batch_end
pl.Trainer(max_epochs=4, devices={devices}, logger=False).fit(Module())"""
    assert (
        project.write("lightning_hooks.py", main).set(python={"main": True}).validate()["metrics"]
    )


def test_long_compiled_module_with_a_batch_sampler_keeps_its_global_batch(project):
    script = read_script("lightning_main.py")
    for old, new in [
        ("import torch\n", "import omegaconf, torch\n"),
        ("self.global_rank == 0", "True"),
        ("options.gpus or 1", "omegaconf.ListConfig([0, 1])"),
        ("fit(module,", "fit(torch.compile(module),"),
        ("3, shuffle=True", "batch_sampler=[[0, 1, 2]] * 8"),
    ]:
        assert old in script
        script = script.replace(old, new)
    Path("train.py").write_text(script)
    python = {"main": True, "arguments": ["--lr=0.1", "--only-stopper"]}
    project.set(python=python, training={"data_shards": 1})
    project.set(training={"short_last_batch": True})
    chosen = project.choose("python.sampler", "training.data_shards", "training.global_batch")
    assert chosen == {
        "python.sampler": True,
        "training.data_shards": 2,
        "training.global_batch": 6,
    }


def test_long_gan_is_unchanged_by_a_kill_at_any_collective(project):
    project.write("ranks/lightning_gan.py").set(python={"form": "step", "sampler": True})
    assert_kills_change_nothing(project)


def test_long_deleted_attributes_stay_deleted_after_a_kill(project):
    code = """
plain_init, plain_step = Student.__init__, Student.training_step
def initialize(self):
    plain_init(self)
    self.warm_up, self.first_scale = True, torch.ones(1)
def training_step(self, batch):
    factor = vars(self).pop('warm_up', 2) + vars(self).pop('first_scale', 3)
    return plain_step(self, batch * factor)
Student.__init__, Student.training_step = initialize, training_step
Student.on_train_epoch_start = lambda self: setattr(self, 'gain', 1.0)
Student.on_train_epoch_end = lambda self: self.losses.clear()"""
    project.write("ranks/lightning_state.py", code).set(python={"form": "step"})
    assert_kills_change_nothing(project)


def test_long_ignored_worker_init_of_a_subset_is_listed(project):
    code = """
subset = torch.utils.data.SubsetRandomSampler(range(16))
Module.train_dataloader = lambda self: DataLoader(
    self.splits[0], sampler=subset, collate_fn=as_dict, worker_init_fn=print
)"""
    assert_contains(project.write("lightning_hooks.py", code).refusal(), "worker_init_fn")


@pytest.mark.parametrize(
    "helper",
    [
        "def dataset(): return samples(20, 0)",
        "from torch.utils.data import TensorDataset as dataset",
        "def model(): return Module()\ndef optimizer(model, rate): ...",
        "from torch.nn.functional import cross_entropy as loss",
    ],
)
def test_trainer_is_followed_although_a_helper_has_one_of_convoys_names(project, helper):
    main = "if __name__ == '__main__':\n    pl.Trainer(max_epochs=6).fit(Module())"
    project.write("lightning_trainer.py", helper, main)
    assert project.validate(["python.main"])["needed_keys"] == {"python.main": "true"}


def test_ported_script_may_keep_its_trainer_in_the_main_block(project):
    main = "import lightning\nif __name__ == '__main__':\n    lightning.Trainer().fit(None)"
    assert project.tiny(main).validate(["python.main"])["needed_keys"] == {}
