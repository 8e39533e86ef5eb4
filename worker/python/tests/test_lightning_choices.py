"""Which form and settings a Lightning script gets, and what it must accept by name."""

import json

import pytest
from convoy_worker import interface
from convoy_worker.process.errors import ScriptError
from convoy_worker.process.needed_keys import needed_keys
from support.projects import assert_contains

pytestmark = pytest.mark.usefixtures("lightning")

STOPPER = "callbacks.EarlyStopping('val_loss', patience=2)"
CHECKPOINT = "callbacks.ModelCheckpoint(monitor='seen', mode='max', save_top_k=3)"
NEEDS_STEP_FORM = {
    "the callback BackboneFinetuning": "fine_tune_and_average()",
    "Module has on_train_epoch_start()": "Module.on_train_epoch_start = lambda self: None",
    "BatchNorm": "OPTIONS['accumulate_grad_batches'] = 2",
    "limit_train_batches": "OPTIONS['limit_train_batches'] = 2",
    "the callback EarlyStopping": f"OPTIONS['callbacks'] += [{CHECKPOINT}, {STOPPER}]",
    "the training metric train_loss": (
        "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(monitor='train_loss')]"
    ),
    "does not return one DataLoader": (
        "Module.val_dataloader = lambda self: [DataLoader(samples(4, 0))] * 2"
    ),
    "the metric loss": "OPTIONS['callbacks'] += [callbacks.EarlyStopping('loss')]",
    "the short last step": """
Module.has_batch_norm = False
Module.train_dataloader = lambda self: DataLoader(samples(10, 0), 2, True, drop_last=True)
OPTIONS["accumulate_grad_batches"] = 2""",
    "in eval mode": "Module.training = property(lambda self: False, lambda self, mode: None)",
    "uses wandb.log": "def note(self):\n    wandb.log({})\nModule.note = note",
    "may return None": "def step(self, batch):\n    return None\nModule.training_step = step",
    "uses self.logger": "def note(self):\n    self.logger.save()\nModule.note = note",
    "changes weights": "def follow(self):\n    self.bias.data.mul_(0.9)\nModule.follow = follow",
}
REFUSED = {
    "strategy": "OPTIONS['strategy'] = 'fsdp'",
    "max_time": "OPTIONS['max_time'] = '00:01:00:00'",
    "reload_dataloaders_every_n_epochs": "OPTIONS['reload_dataloaders_every_n_epochs'] = 1",
    "LearningRateFinder": "OPTIONS['callbacks'] += [callbacks.LearningRateFinder()]",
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
# The code, the form, and the number of samples in an epoch.
FIXED_ORDERS = [
    ("", "loss", 20),
    ("", "step", 20),
    ("OPTIONS['limit_train_batches'] = 3", "step", 12),
    (SHUFFLED + "OPTIONS['overfit_batches'] = 3", "step", 12),
    (DIVIDED_IN_ORDER, "step", 20),
]
# The code, and some of the keys that it implies in the "step" form.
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


def load(project, code, form, shards=1):
    """Imports the script as a worker does, which takes less time than a whole check."""
    project.write("lightning_trainer.py", code, "main()")
    python = {"main": True, "form": form}
    project.set(python=python, training={"epochs": 3, "global_batch": 4})
    spec = json.dumps(project.spec)
    return interface.import_script(spec, form == "step", False, None, shards).script


def refused_features(script):
    """Leaves out the keys in which the spec of `load` differs from the Trainer."""
    return [name for name in script.refusals.found if "." not in name]


def needed():
    return {key.partition(".")[2]: json.loads(value) for key, value in needed_keys().items()}


@pytest.mark.parametrize("reason", NEEDS_STEP_FORM)
def test_script_that_the_loss_form_would_change_asks_for_the_step_form(project, reason):
    with pytest.raises(ScriptError) as caught:
        load(project, NEEDS_STEP_FORM[reason], "loss").functions["dataset"]()
    assert_contains(str(caught.value), reason, 'set python.form = "step"')
    assert needed()["form"] == "step"


def test_long_plateau_scheduler_that_counts_steps_asks_for_the_step_form(project):
    code = """
def configure_optimizers(self):
    optimizer = torch.optim.SGD(self.parameters())
    plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer)
    return [optimizer], [{"scheduler": plateau, "interval": "step", "monitor": "val_loss"}]
Module.configure_optimizers = configure_optimizers"""
    project.write("lightning_trainer.py", code, "main()").set(python={"main": True})
    assert_contains(project.error(), "ReduceLROnPlateau follows a metric", 'python.form = "step"')


def test_script_with_only_what_convoy_does_keeps_the_loss_form(project):
    code = f"""
OPTIONS.update(callbacks=[{STOPPER}, callbacks.LearningRateMonitor()], limit_test_batches=2)
Module.val_dataloader = Module.train_dataloader
Module.test_step = Module.on_fit_end = lambda *_: None"""
    project.set(python={"sampler": True}, training={"patience": 2, "best_by": "loss"})
    script = load(project, code, "loss")
    assert "form" not in needed()
    assert needed()["patience"] == 2
    assert script.refusals.error() is None


def test_checkpoint_selects_the_best_epoch_and_the_stopper_runs_as_a_callback(project):
    load(project, f"OPTIONS['callbacks'] += [{STOPPER}, {CHECKPOINT}]", "step")
    assert {"best_by": "seen", "best_is": "highest", "keep_best": 3}.items() <= needed().items()
    assert "patience" not in needed()


def test_stopper_whose_metric_may_be_missing_does_not_select_the_best_epoch(project):
    lenient = "callbacks.EarlyStopping('absent', strict=False)"
    load(project, f"OPTIONS['callbacks'] += [{lenient}, {STOPPER}]", "step")
    assert needed()["best_by"] == "loss"


@pytest.mark.parametrize("code", LENGTHS)
def test_length_and_batch_are_those_of_the_trainer(project, code):
    load(project, code, "step")
    assert LENGTHS[code].items() <= needed().items()


def test_step_form_leaves_the_precision_to_the_trainer(project):
    load(project, "OPTIONS['precision'] = '16-mixed'", "step")
    assert "precision" not in needed()


@pytest.mark.parametrize("name", REFUSED)
def test_setting_that_cannot_run_is_refused_by_name(project, name):
    assert refused_features(load(project, REFUSED[name], "step")) == [name]


@pytest.mark.parametrize("case", CHECKED)
def test_long_script_passes_the_check_without_a_change_to_its_training(project, case):
    project.write("lightning_trainer.py", CHECKED[case], "OPTIONS['logger'] = False", "main()")
    project.set(python={"main": True, "form": "step"}, training={"data_shards": 1})
    project.choose(*CHOSEN_KEYS)
    report = project.validate()
    assert report["metrics"]
    assert not report.get("refusal")


def test_hook_of_a_module_without_a_trainer_is_refused_by_name(project):
    project.write("lightning_trainer.py", "Module.on_train_epoch_end = lambda self: None")
    script = interface.import_script(json.dumps(project.spec), False, False, None, 4).script
    script.functions["dataset"]()
    assert {"on_train_epoch_end", "unshuffled_data"} <= script.refusals.found.keys()


def test_plateau_of_a_metric_that_training_may_log_asks_for_the_step_form(project):
    code = """
def configure_optimizers(self):
    optimizer = torch.optim.SGD(self.parameters())
    plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer)
    return {"optimizer": optimizer, "lr_scheduler": plateau, "monitor": "loss"}
Module.configure_optimizers = configure_optimizers"""
    script = load(project, code, "loss")
    with pytest.raises(ScriptError, match="follows a metric"):
        script.functions["optimizer"](script.functions["model"](5), 15)


def test_short_last_step_of_a_sampler_asks_for_the_step_form(project):
    code = """
sampler = torch.utils.data.WeightedRandomSampler([1.0] * 20, 18)
Module.train_dataloader = lambda self: DataLoader(samples(20, 0), 4, sampler=sampler)"""
    project.set(python={"sampler": True})
    with pytest.raises(ScriptError, match="the short last step"):
        load(project, code, "loss").functions["dataset"]()


@pytest.mark.parametrize(("code", "form", "draws"), FIXED_ORDERS)
def test_order_that_the_trainer_keeps_is_kept(project, code, form, draws):
    project.set(python={"sampler": True})
    functions = load(project, code, form).functions
    assert list(functions["sampler"](functions["dataset"]())) == list(range(draws))
    assert needed()["sampler"]


def test_spec_that_shuffles_an_ordered_loader_is_refused(project):
    (change,) = load(project, "", "step").refusals.found["python.sampler"]
    assert_contains(change, "implies python.sampler = true")


@pytest.mark.parametrize("accept", [[], ["training.epochs"], ["training.steps"]])
def test_spec_that_is_older_than_its_trainer_is_refused_unless_it_accepts_the_key(project, accept):
    project.set(python={"sampler": True, "accept": accept})
    error = load(project, "OPTIONS['max_epochs'] = 7", "step").refusals.error()
    assert ("training.epochs = 7, but the spec has 3" in str(error)) == (not accept)


def test_split_of_the_trainers_batch_is_refused(project):
    (change,) = load(project, "", "step", shards=2).refusals.found["training.global_batch"]
    assert_contains(change, "gets 2 samples at a time instead of the Trainer's 4")


def test_trainer_that_is_not_run_is_refused(project):
    project.write("lightning_trainer.py", "def unused(): pl.Trainer(max_epochs=9, logger=False)")
    script = interface.import_script(json.dumps(project.spec), False, False, 2, 4).script
    changes = " ".join(script.refusals.found["trainer"])
    assert_contains(changes, "max_epochs=9")
    assert "logger=False" not in changes


@pytest.mark.parametrize("code", [SHUFFLED, "OPTIONS['devices'] = 2"])
def test_loader_that_the_trainer_shuffles_needs_no_sampler(project, code):
    load(project, code, "step")
    assert "sampler" not in needed()


def test_limited_epochs_on_several_devices_draw_from_all_samples(project):
    project.set(python={"sampler": True})
    functions = load(project, "OPTIONS.update(devices=2, limit_train_batches=1)", "step").functions
    drawn = list(functions["sampler"](functions["dataset"]()))
    assert len(drawn) == 8 <= max(drawn)


def test_script_that_selects_by_rank_before_fit_keeps_all_samples(project):
    code = """
own = range(torch.distributed.get_rank(), 20, torch.distributed.get_world_size())
ARGUMENTS["train_dataloaders"] = DataLoader(torch.utils.data.Subset(samples(20, 0), own), 4)"""
    script = load(project, code, "step", shards=4)
    assert len(script.functions["dataset"]()) == 20
    assert "get_rank" not in " ".join(script.warning_log.new_lines())


def test_monitored_name_that_is_too_long_for_a_spec_gets_a_clear_error(project):
    code = "OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(monitor='val_' + 'x' * 61)]"
    with pytest.raises(ScriptError, match="has 65 bytes, but at most 64"):
        load(project, code, "step")
    assert "best_by" not in needed()


def test_loader_that_selects_by_the_rank_of_torch_is_refused(project):
    code = """
OPTIONS["devices"] = 2
Module.train_dataloader = lambda self: DataLoader(samples(20, torch.distributed.get_rank()), 4)"""
    assert refused_features(load(project, code, "step", shards=2)) == ["global_rank"]


@pytest.mark.parametrize("form", ["loss", "step"])
def test_worker_init_that_sets_seeds_is_skipped_with_a_warning(project, form):
    code = """
def start(index):
    torch.manual_seed(index)
    torch.set_num_threads(1)
Module.train_dataloader = lambda self: DataLoader(samples(20, 0), 4, worker_init_fn=start)"""
    script = load(project, code, form)
    script.functions["dataset"]()
    assert_contains("\n".join(map(str, script.warning_log.warnings.values())), "worker_init_fn")


ACCUMULATES = """
Module.has_batch_norm = False
Module.train_dataloader = lambda self: DataLoader(samples({}, 0), 4, shuffle=True)
Module.val_dataloader = lambda self: DataLoader(samples(8, 1), 4)
OPTIONS["accumulate_grad_batches"] = 2"""


@pytest.mark.parametrize(("samples", "is_refused"), [(22, True), (20, True), (24, False)])
def test_short_step_of_accumulated_batches_asks_for_the_step_form(project, samples, is_refused):
    script = load(project, ACCUMULATES.format(samples), "loss")
    assert ("short_last_step" in script.refusals.found) == is_refused
    assert ("form" in needed()) == is_refused


@pytest.mark.parametrize(("size", "is_refused"), [(3, True), (8, True), (4, False)])
def test_validation_batch_of_another_size_asks_for_the_step_form(project, size, is_refused):
    code = f"Module.val_dataloader = lambda self: DataLoader(samples(9, 1), {size})"
    script = load(project, code, "loss")
    assert ("validation_batch" in script.refusals.found) == is_refused
    assert ("form" in needed()) == is_refused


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
    script = load(project, UPLOADS.format(hook), "step")
    assert len(script.refusals.found.get("tracker_uploads", [])) == count
