"""Which settings a Lightning script gets, and what it must accept by name."""

import json

import pytest
from convoy_worker import interface
from convoy_worker.process.errors import ScriptError
from convoy_worker.process.needed_keys import needed_keys
from support.projects import assert_contains

pytestmark = pytest.mark.usefixtures("lightning")

STOPPER = "callbacks.EarlyStopping('val_loss', patience=2)"
CHECKPOINT = "callbacks.ModelCheckpoint(monitor='seen', mode='max', save_top_k=3)"
REFUSED = {
    "strategy": "OPTIONS['strategy'] = 'fsdp'",
    "max_time": "OPTIONS['max_time'] = '00:01:00:00'",
    "reload_dataloaders_every_n_epochs": "OPTIONS['reload_dataloaders_every_n_epochs'] = 1",
    "LearningRateFinder": "OPTIONS['callbacks'] += [callbacks.LearningRateFinder()]",
    "save_steps": (
        "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(save_top_k=-1, every_n_train_steps=6)]"
    ),
    "worker_init_fn": (
        "Module.train_dataloader = lambda self: DataLoader(samples(20, 0), 4, worker_init_fn=print)"
    ),
    "use_distributed_sampler": "OPTIONS.update(devices=2, use_distributed_sampler=False)",
    "global_rank": """
OPTIONS["devices"] = 2
Module.train_dataloader = lambda self: DataLoader(samples(20, seed=self.global_rank), 4)""",
    "val_check_interval": f"OPTIONS.update(val_check_interval=2, callbacks=[{STOPPER}])",
}
SHUFFLED = "Module.train_dataloader = lambda self: DataLoader(samples(20, 0), 4, shuffle=True)\n"
DIVIDED_IN_ORDER = """
def train_dataloader(self):
    sampler = torch.utils.data.DistributedSampler(samples(20, 0), shuffle=False)
    return DataLoader(sampler.dataset, 4, sampler=sampler)
Module.train_dataloader = train_dataloader
OPTIONS["devices"] = 2"""
# The code, and the number of samples in an epoch.
FIXED_ORDERS = [
    ("", 20),
    ("OPTIONS['limit_train_batches'] = 3", 12),
    (SHUFFLED + "OPTIONS['overfit_batches'] = 3", 12),
    (DIVIDED_IN_ORDER, 20),
]
# The code, and some of the keys that it implies.
LENGTHS = {
    "OPTIONS.update(max_epochs=None, max_steps=7.0)": {"steps": 7, "evaluate_every_steps": 5},
    "OPTIONS.update(val_check_interval=3, check_val_every_n_epoch=None)": {
        "steps": 15,
        "evaluate_every_steps": 3,
    },
    "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(save_top_k=-1, every_n_epochs=2)]": {
        "keep_every": 2
    },
    "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(monitor='seen', every_n_epochs=3)]": {
        "keep_every": 3
    },
    "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(monitor='seen', save_top_k=17)]": {
        "keep_every": 1
    },
    "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(save_top_k=-1, every_n_train_steps=10)]": {
        "keep_every": 2
    },
    "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(save_top_k=-1, every_n_train_steps=99)]": {
        "epochs": 3
    },
    "pl.seed_everything(7)": {"seed": 7},
    "OPTIONS['fast_dev_run'] = 2": {"epochs": 1},
    "OPTIONS['callbacks'] += [callbacks.StochasticWeightAveraging(0.1)]": {"epochs": 4},
    "OPTIONS.update(accumulate_grad_batches=2, devices=2)": {"global_batch": 16, "data_shards": 2},
}
# Scripts for which `convoy new` must find a spec with which the whole check passes.
CHECKED = {
    "weight_norm and a teacher": """
def setup(self, stage):
    self.head = nn.utils.weight_norm(self.head)
    self.teacher = nn.Linear(4, 6, bias=False).requires_grad_(False)
plain_step = Module.training_step
def training_step(self, batch, index):
    self.teacher.weight.data = 0.9 * self.teacher.weight + 0.1 * self.backbone[0].weight.data
    return plain_step(self, batch, index)
Module.setup, Module.training_step = setup, training_step""",
    "a data module, a limit and a logged duration": """
import time
class Data(pl.LightningDataModule):
    def prepare_data(self):
        self.count = 30
    def setup(self, stage):
        self.parts = torch.utils.data.random_split(samples(self.count, 0), [23, 7])
    def train_dataloader(self):
        return DataLoader(self.parts[0], 4, shuffle=True, drop_last=True)
    def val_dataloader(self):
        return DataLoader(self.parts[1], 3, num_workers=1, persistent_workers=True)
    def on_before_batch_transfer(self, batch, index):
        return [batch[0] + self.trainer.training, batch[1]]
Module.on_train_batch_end = lambda self, *_: self.log("time", time.perf_counter())
ARGUMENTS["datamodule"] = Data()
OPTIONS.update(limit_train_batches=3, accumulate_grad_batches=2)""",
    "a batch sampler with accumulation on several devices": """
batches = [[0, 1, 2], [3, 4], [5, 6, 7], [8, 9, 10, 11]] * 2
Module.train_dataloader = lambda self: DataLoader(samples(12, 0), batch_sampler=batches)
Module.on_train_batch_end = lambda self, *_: self.log("rank", self.global_rank, sync_dist=True)
OPTIONS.update(accumulate_grad_batches=2, devices=2, strategy="ddp", sync_batchnorm=True)""",
    "a training metric without validation": """
OPTIONS.update(limit_val_batches=0, callbacks=[callbacks.ModelCheckpoint(monitor="train_loss")])""",
}
CHOSEN_KEYS = (
    "python.sampler",
    "training.best_by",
    "training.best_is",
    "training.data_shards",
    "training.drop_last",
    "training.epochs",
    "training.global_batch",
)


def load(project, code, shards=1, has_short_batch=True):
    """Imports the script as a worker does, which takes less time than a whole check."""
    project.write("lightning_trainer.py", code, "main()")
    project.set(python={"main": True}, training={"epochs": 3, "global_batch": 4})
    spec = json.dumps(project.spec)
    return interface.import_script(spec, True, False, None, shards, None, has_short_batch).script


def refused_features(script):
    """Leaves out the keys in which the spec of `load` differs from the Trainer."""
    return [name for name in script.refusals.found if "." not in name]


def needed():
    return {key.partition(".")[2]: json.loads(value) for key, value in needed_keys().items()}


def test_checkpoint_selects_the_best_epoch_and_the_stopper_runs_as_a_callback(project):
    load(project, f"OPTIONS['callbacks'] += [{STOPPER}, {CHECKPOINT}]")
    assert {"best_by": "seen", "best_is": "highest", "keep_best": 3}.items() <= needed().items()
    assert "patience" not in needed()


def test_stopper_whose_metric_may_be_missing_does_not_select_the_best_epoch(project):
    lenient = "callbacks.EarlyStopping('absent', strict=False)"
    load(project, f"OPTIONS['callbacks'] += [{lenient}, {STOPPER}]")
    assert needed()["best_by"] == "loss"


@pytest.mark.parametrize("code", LENGTHS)
def test_length_and_batch_are_those_of_the_trainer(project, code):
    load(project, code)
    assert LENGTHS[code].items() <= needed().items()


def test_precision_is_left_to_the_trainer(project):
    load(project, "OPTIONS['precision'] = '16-mixed'")
    assert "precision" not in needed()


@pytest.mark.parametrize("name", REFUSED)
def test_setting_that_cannot_run_is_refused_by_name(project, name):
    assert refused_features(load(project, REFUSED[name])) == [name]


@pytest.mark.parametrize("case", CHECKED)
def test_long_script_passes_the_check_without_a_change_to_its_training(project, case):
    project.write("lightning_trainer.py", CHECKED[case], "OPTIONS['logger'] = False", "main()")
    project.set(python={"main": True}, training={"data_shards": 1, "short_last_batch": True})
    project.choose(*CHOSEN_KEYS)
    report = project.validate()
    assert report["metrics"]
    assert not report.get("refusal")


@pytest.mark.parametrize(("code", "draws"), FIXED_ORDERS)
def test_order_that_the_trainer_keeps_is_kept(project, code, draws):
    project.set(python={"sampler": True})
    functions = load(project, code).functions
    assert list(functions["sampler"](functions["dataset"]())) == list(range(draws))
    assert needed()["sampler"]


def test_spec_that_shuffles_an_ordered_loader_is_refused(project):
    (change,) = load(project, "").refusals.found["python.sampler"]
    assert_contains(change, "implies python.sampler = true")


@pytest.mark.parametrize("accept", [[], ["training.epochs"], ["training.steps"]])
def test_spec_that_is_older_than_its_trainer_is_refused_unless_it_accepts_the_key(project, accept):
    project.set(python={"sampler": True, "accept": accept})
    error = load(project, "OPTIONS['max_epochs'] = 7").refusals.error()
    assert ("training.epochs = 7, but the spec has 3" in str(error)) == (not accept)


def test_split_of_the_trainers_batch_is_refused(project):
    (change,) = load(project, "", shards=2).refusals.found["training.global_batch"]
    assert_contains(change, "gets 2 samples at a time instead of the Trainer's 4")


@pytest.mark.parametrize("code", [SHUFFLED, "OPTIONS['devices'] = 2"])
def test_loader_that_the_trainer_shuffles_needs_no_sampler(project, code):
    load(project, code)
    assert "sampler" not in needed()


def test_limited_epochs_on_several_devices_draw_from_all_samples(project):
    project.set(python={"sampler": True})
    functions = load(project, "OPTIONS.update(devices=2, limit_train_batches=1)").functions
    drawn = list(functions["sampler"](functions["dataset"]()))
    assert len(drawn) == 8 <= max(drawn)


def test_script_that_selects_by_rank_before_fit_keeps_all_samples(project):
    code = """
own = range(torch.distributed.get_rank(), 20, torch.distributed.get_world_size())
ARGUMENTS["train_dataloaders"] = DataLoader(torch.utils.data.Subset(samples(20, 0), own), 4)"""
    script = load(project, code, shards=4)
    assert len(script.functions["dataset"]()) == 20
    assert "get_rank" not in " ".join(script.warning_log.new_lines())


def test_monitored_name_that_is_too_long_for_a_spec_gets_a_clear_error(project):
    code = "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(monitor='val_' + 'x' * 61)]"
    with pytest.raises(ScriptError, match="has 65 bytes, but at most 64"):
        load(project, code)
    assert "best_by" not in needed()


def test_loader_that_selects_by_the_rank_of_torch_is_refused(project):
    code = """
OPTIONS["devices"] = 2
Module.train_dataloader = lambda self: DataLoader(samples(20, torch.distributed.get_rank()), 4)"""
    assert refused_features(load(project, code, shards=2)) == ["global_rank"]


def test_worker_init_that_sets_seeds_is_skipped_with_a_warning(project):
    code = """
def start(index):
    torch.manual_seed(index)
    torch.set_num_threads(1)
Module.train_dataloader = lambda self: DataLoader(samples(20, 0), 4, worker_init_fn=start)"""
    script = load(project, code)
    script.functions["dataset"]()
    assert_contains("\n".join(map(str, script.warning_log.warnings.values())), "worker_init_fn")


COPIED_KEYS = f"OPTIONS.update(gradient_clip_val=1, precision='bf16-mixed', callbacks=[{STOPPER}])"


def with_copied_keys(project, clip_norm):
    project.set(python={"clip_norm": clip_norm, "sampler": True})
    project.set(training={"precision": "bf16", "patience": 2, "best_by": "loss"})
    return load(project, COPIED_KEYS)


def test_keys_that_were_copied_from_the_trainer_apply_once(project):
    script = with_copied_keys(project, clip_norm=1.0)
    trainer = script.trainer_call.trainer
    assert script.refusals.error() is None
    assert trainer.gradient_clip_val == 1
    # Convoy stops the job.
    assert trainer.early_stopping_callback.patience > 1000


def test_other_clip_norm_is_refused_and_would_replace_the_trainers(project):
    script = with_copied_keys(project, clip_norm=0.25)
    assert list(script.refusals.found) == ["python.clip_norm"]
    assert script.trainer_call.trainer.gradient_clip_val == 0.25


@pytest.mark.parametrize(("shuffles", "is_refused"), [(False, True), (True, False)])
def test_spec_without_a_short_last_batch_must_keep_all_samples(project, shuffles, is_refused):
    code = f"Module.train_dataloader = lambda self: DataLoader(samples(18, 0), 4, {shuffles})"
    project.set(python={"sampler": not shuffles})
    script = load(project, code, has_short_batch=False)
    assert ("training.short_last_batch" in script.refusals.found) == is_refused


UPLOADS = """
class Upload(pl.Callback):
    def {}(self, trainer, module):
        if trainer.current_epoch == 2:
            self.upload(trainer)
    def upload(self, trainer):
        trainer.logger.experiment.log_artifact("best.pt")
class Unused(pl.Callback):
    def on_train_epoch_end(self, trainer, module):
        wandb.save("best.pt")
OPTIONS["callbacks"] += [Upload()]"""


@pytest.mark.parametrize(("hook", "count"), [("on_train_epoch_end", 1), ("on_train_end", 0)])
def test_upload_in_a_later_epoch_is_refused_before_the_first_step(project, hook, count):
    script = load(project, UPLOADS.format(hook))
    assert len(script.refusals.found.get("tracker_uploads", [])) == count
