"""A Lightning script trains as its own Trainer does."""

import runpy
from pathlib import Path

import pytest
import torch
from convoy_worker.tensors.packing import unpack
from support.forks import run_in_fork
from support.groups import Group, ScriptFailed
from support.projects import assert_contains

pytestmark = pytest.mark.usefixtures("lightning")

NO_NORM = "Module.has_batch_norm = False\n"
PROBE = """
class Probe(pl.Callback):
    def on_fit_start(self, trainer, module):
        module.probe = nn.Linear(6, 2)
        nn.init.constant_(module.probe.weight, 0.1)
        nn.init.zeros_(module.probe.bias)
        self.optimizer = torch.optim.Adam(module.probe.parameters(), lr=0.01)
    def on_train_batch_end(self, trainer, module, outputs, batch, index):
        features = module.backbone(batch[0]).detach()
        nn.functional.cross_entropy(module.probe(features), batch[1]).backward()
        self.optimizer.step()
        self.optimizer.zero_grad()
OPTIONS["callbacks"] += [Probe()]
"""
MANUAL = """
Module.automatic_optimization = False
Module.configure_optimizers = lambda self: [
    torch.optim.Adam(part.parameters(), lr=0.01) for part in (self.backbone, self.head)
]
def training_step(self, batch):
    for optimizer in self.optimizers():
        self.toggle_optimizer(optimizer)
        self.manual_backward(nn.functional.cross_entropy(self(batch[0]), batch[1]))
        optimizer.step()
        optimizer.zero_grad()
        self.untoggle_optimizer(optimizer)
Module.training_step = training_step
"""
PLATEAU = """
def configure_optimizers(self):
    optimizer = torch.optim.SGD(self.parameters(), lr=0.1)
    plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, "max", 0.5, patience=0)
    return {"optimizer": optimizer, "lr_scheduler": plateau, "monitor": "train_loss_epoch"}
Module.configure_optimizers = configure_optimizers
"""
SKIPPING = """
plain_step = Module.training_step
Module.training_step = lambda self, batch, index: (
    None if batch[0][0, 1] > 0.3 else plain_step(self, batch, index)
)
"""
STOP_IN_EPOCH = """
def stop(trainer, *_):
    trainer.should_stop = trainer.global_step == 7
OPTIONS["callbacks"] += [callbacks.LambdaCallback(on_train_batch_end=stop)]
"""
# Each case has its code, the number of data shards, and the accumulated batches of a step.
CASES = {
    "fine-tuning and EMA": ("fine_tune_and_average()", 1, 1),
    "fine-tuning and EMA with accumulation": ("fine_tune_and_average()", 1, 2),
    "fine-tuning and EMA on split batches": (NO_NORM + "fine_tune_and_average()", 2, 2),
    "SWA": ("OPTIONS['callbacks'] += [callbacks.StochasticWeightAveraging(0.01, 2)]", 1, 1),
    "pruning": (
        (
            "OPTIONS['callbacks'] += [callbacks.ModelPruning('l1_unstructured', amount=0.2, "
            "use_lottery_ticket_hypothesis=False)]"
        ),
        1,
        1,
    ),
    "a callback's own optimizer": (NO_NORM + PROBE, 2, 1),
    "manual optimization": (NO_NORM + MANUAL + "OPTIONS['max_steps'] = 20", 2, 1),
    "a plateau of a training metric": (NO_NORM + PLATEAU, 2, 1),
    "skipped batches": (SKIPPING, 1, 2),
    "clipping by value in bf16": (
        (
            "OPTIONS.update(gradient_clip_val=0.02, gradient_clip_algorithm='value', "
            "precision='bf16-mixed')"
        ),
        1,
        1,
    ),
    "closures": (
        NO_NORM + "Module.configure_optimizers = "
        "lambda self: torch.optim.LBFGS(self.parameters(), lr=0.01, max_iter=2, history_size=2)",
        1,
        1,
    ),
    "an accumulation schedule": (
        "OPTIONS['callbacks'] += [callbacks.GradientAccumulationScheduler({1: 2})]",
        1,
        1,
    ),
    "limits and several validation loaders": (
        (
            "OPTIONS.update(limit_train_batches=3, limit_val_batches=2)\n"
            "OPTIONS['check_val_every_n_epoch'] = 3\n"
            "ARGUMENTS['val_dataloaders'] = [DataLoader(samples(9, seed), 2) for seed in (1, 2)]"
        ),
        1,
        1,
    ),
    "a stop within an epoch": (STOP_IN_EPOCH, 1, 1),
    "early stopping after min_epochs": (
        (
            "OPTIONS.update(max_epochs=6, min_epochs=3)\n"
            "OPTIONS['callbacks'] += [callbacks.EarlyStopping('val_loss', min_delta=9, patience=1)]"
        ),
        1,
        1,
    ),
}
# Runs without Convoy, and saves what the Trainer has before the hooks that end the training.
RECORDER = """
def record(trainer, module):
    metrics = {name: float(value) for name, value in trainer.callback_metrics.items()}
    torch.save((module.state_dict(), metrics), "data/reference.pt")
OPTIONS["callbacks"].insert(0, callbacks.LambdaCallback(on_train_end=record))
OPTIONS["default_root_dir"] = "data"
"""


def write(project, code, shards=1, accumulation=1, **training):
    options = f"OPTIONS['accumulate_grad_batches'] = {accumulation}"
    project.write("lightning_trainer.py", code, options, "main()")
    training = {"epochs": 3, "global_batch": 4 * accumulation, "data_shards": shards} | training
    return project.set(python={"main": True}, training={"short_last_batch": True} | training)


def test_long_manual_optimization_without_zero_grad_is_refused(project):
    code = MANUAL.replace("        optimizer.zero_grad()\n", "")
    assert "uncleared_gradients" in Group(write(project, code, shards=2)).train(2).refusal()


def run_own_trainer():
    script = Path("train.py").read_text().removesuffix("main()\n")
    Path("data/plain.py").write_text(f"{script}{RECORDER}main()\n")
    run_in_fork(lambda: runpy.run_path("data/plain.py"))
    return torch.load("data/reference.pt")


def train_with_new_workers(project, steps):
    """Hands the state to a new worker before every third step and the last."""
    group = Group(project)
    while group.steps < steps:
        if group.steps % 3 == 2 or group.steps + 1 == steps:
            group.add_worker()
            group.workers.pop(0).kill()
        group.step()
        if group.wants_to_stop():
            break
    return group


def assert_same_result(group, reference):
    weights, metrics = reference
    state = unpack(torch.from_numpy(group.workers[0].call("save")))
    trained = {name[6:]: value for name, value in state.items() if name.startswith("model.")}
    torch.testing.assert_close(trained, dict(weights), atol=1e-5, rtol=0)
    measured = group.step_metrics()
    assert measured
    for name, value in measured.items():
        assert value == pytest.approx(metrics["val_loss" if name == "loss" else name], abs=1e-5)


@pytest.mark.parametrize("case", CASES)
def test_long_result_is_that_of_the_trainer(project, case):
    code, shards, accumulation = CASES[case]
    epochs = {"SWA": 4, "early stopping after min_epochs": 6}.get(case, 3)
    write(project, code, shards, accumulation, epochs=epochs)
    if "bf16" in case:
        # Rounding would magnify the differences of bitwise sums.
        project.set(training={"reproducibility": "fast"})
    steps_per_epoch = 3 if "limits" in case or accumulation == 2 else 5
    group = train_with_new_workers(project, epochs * steps_per_epoch)
    assert_same_result(group, run_own_trainer())


def test_fine_tuning_and_ema_train_as_under_the_trainer(project):
    write(project, "fine_tune_and_average()", accumulation=2)
    assert_same_result(Group(project).train(9), run_own_trainer())


def test_data_shards_may_take_the_place_of_accumulated_batches(project):
    code = """
def configure_optimizers(self):
    trainer = self.trainer
    sgd = torch.optim.SGD(self.parameters(), 0.2 / trainer.accumulate_grad_batches)
    cosine = torch.optim.lr_scheduler.CosineAnnealingLR(sgd, trainer.estimated_stepping_batches)
    return [sgd], [{"scheduler": cosine, "interval": "step"}]
Module.configure_optimizers = configure_optimizers"""
    group = Group(write(project, NO_NORM + code, shards=2, accumulation=2)).train(9)
    assert "training.global_batch" not in group.refusal()
    assert_same_result(group, run_own_trainer())


def test_hooks_run_in_the_order_and_with_the_counters_of_the_trainer(project):
    code = """
def recording(owner, name):
    def hook(self, *arguments, **options):
        trainer = self.trainer if owner == "module" else arguments[0]
        counters = [trainer.current_epoch, trainer.global_step, trainer.fit_loop.batch_idx]
        if "batch" in name or "epoch" in name:
            counters += [trainer.is_last_batch, trainer.estimated_stepping_batches]
        with open("data/hooks", "a") as file:
            print(owner, name, *counters, sorted(trainer.callback_metrics), file=file)
    return hook
class Recorder(pl.Callback):
    pass
for name in vars(pl.Callback):
    if name == "setup" or name.startswith("on_") and "checkpoint" not in name:
        setattr(Recorder, name, recording("callback", name))
        if name not in vars(Module):
            setattr(Module, name, recording("module", name))
OPTIONS["callbacks"] += [Recorder()]"""
    Group(write(project, code, accumulation=2)).train(9)
    hooks = Path("data/hooks")
    in_convoy = hooks.read_text().splitlines()
    hooks.unlink()
    run_own_trainer()
    lines = hooks.read_text().splitlines()
    assert in_convoy == [
        line for line in lines if "_train_end" not in line and "_fit_end" not in line
    ]


@pytest.mark.parametrize(
    ("save_at", "code"),
    [("on_train_epoch_end", "fine_tune_and_average()"), ("on_validation_end", "")],
)
def test_long_training_continues_from_ckpt_path(project, save_at, code):
    saving = f"""
def save(trainer, module):
    if trainer.current_epoch == 1:
        trainer.save_checkpoint("data/start.ckpt")
OPTIONS["callbacks"] += [callbacks.LambdaCallback({save_at}=save)]"""
    write(project, f"{code}\nOPTIONS['max_epochs'] = 4{saving}")
    uninterrupted = run_own_trainer()
    resuming = "OPTIONS['max_epochs'] = 4\nARGUMENTS['ckpt_path'] = 'data/start.ckpt'"
    write(project, f"{code}\n{resuming}", epochs=2).set(python={"sampler": True})
    group = train_with_new_workers(project, 10)
    assert "but the spec" not in group.refusal()
    # A resumed Trainer leaves a backbone frozen that its callback had unfrozen.
    assert_same_result(group, run_own_trainer() if code else uninterrupted)


def test_long_training_continues_from_the_middle_of_an_epoch(project):
    code = """
def note(trainer, module, *_):
    with open("data/steps", "a") as file:
        print(trainer.current_epoch, trainer.fit_loop.batch_idx, trainer.global_step, file=file)
    if trainer.global_step == 7:
        trainer.save_checkpoint("data/start.ckpt")
OPTIONS["callbacks"] += [callbacks.LambdaCallback(on_train_batch_end=note)]
"""
    write(project, code)
    run_own_trainer()
    steps = Path("data/steps")
    remaining = steps.read_text().splitlines()[7:]
    steps.unlink()
    write(project, f"{code}ARGUMENTS['ckpt_path'] = 'data/start.ckpt'")
    assert Group(project).train(8).steps == len(remaining)
    assert steps.read_text().splitlines() == remaining


@pytest.mark.parametrize("devices", [1, 2])
def test_long_kill_at_any_collective_of_an_epochs_last_step_changes_nothing(project, devices):
    code = f"""
fine_tune_and_average()
OPTIONS.update(devices={devices}, max_epochs=99)
BATCH = 8 // {devices}
Module.train_dataloader = lambda self: DataLoader(samples(32, seed=0), BATCH)
OPTIONS["callbacks"] += [callbacks.EarlyStopping("val_loss", patience=99)]
{PROBE.replace("module.probe", "self.probe")}"""
    write(project, code, shards=2, accumulation=2, epochs=99, global_batch=16)
    group = Group(project, workers=2).train(2)
    for reduction in range(group.reductions):
        group.step()
        group.step(kill_at=reduction)
        if len(group.workers) == 1:
            group.add_worker()
            group.step()
    assert group.digest() == Group(project).train(group.steps).digest()
    # As in DDP, each of several devices validates a part, and the parts are padded.
    assert group.step_metrics()["seen"] == (7 if devices == 1 else 8)


def test_streamed_validation_reports_its_number_of_samples(project):
    code = """
class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(samples(7, seed=1))
Module.val_dataloader = lambda self: DataLoader(Stream(), 3)"""
    group = Group(write(project, code, shards=2)).train(5)
    assert group.validated_samples() == 7


@pytest.mark.parametrize("devices", [1, 2])
def test_long_validation_loader_that_selects_by_rank_covers_all_samples(project, devices):
    code = f"""
def val_dataloader(self):
    dataset = TensorDataset(torch.zeros(8, 4), torch.tensor([0, 1] * 4))
    is_parallel = torch.distributed.is_initialized()
    sampler = torch.utils.data.DistributedSampler(dataset, shuffle=False) if is_parallel else None
    return DataLoader(dataset, 2, sampler=sampler)
Module.val_dataloader = val_dataloader
Module.validation_step = lambda self, batch, index: self.seen(batch[1].sum())
OPTIONS["devices"] = {devices}"""
    assert Group(write(project, code, shards=2)).train(5).step_metrics()["seen"] == 4


def test_long_rank_that_skips_a_batch_stays_equal_to_the_others(project):
    scaling = """
plugins = pl.pytorch.plugins
mixed = getattr(plugins, "MixedPrecision", None) or plugins.MixedPrecisionPlugin
scaler = torch.amp.GradScaler("cpu", growth_interval=2)
OPTIONS["plugins"] = [mixed("16-mixed", "cpu", scaler)]"""
    write(project, SKIPPING + scaling, shards=2)
    assert (
        Group(project, workers=2).train(10).digest() == train_with_new_workers(project, 10).digest()
    )


def test_long_epoch_whose_last_step_is_skipped_still_ends(project):
    code = """
def note(trainer, module):
    with open("data/epochs", "a") as file:
        print(trainer.current_epoch, "val_loss" in trainer.callback_metrics, file=file)
OPTIONS["callbacks"] += [callbacks.LambdaCallback(on_train_epoch_end=note)]"""
    group = Group(write(project, code)).train(4)
    group.steps += 1
    group.train(5)
    assert Path("data/epochs").read_text() == "0 True\n1 True\n"


def test_long_check_of_a_step_after_the_last_runs_no_hooks(project):
    code = "Module.on_train_batch_start = lambda self, *_: ([None] * 15)[self.global_step]"
    Group(write(project, code)).train(16)


def test_long_hook_that_replaces_the_optimizer_is_refused(project):
    code = """
def on_train_epoch_start(self):
    self.trainer.strategy.setup_optimizers(self.trainer)
Module.on_train_epoch_start = on_train_epoch_start"""
    with pytest.raises(ScriptFailed, match="replaces the Trainer's optimizers"):
        Group(write(project, code)).train(1)


def test_long_logged_numbers_and_images_reach_the_job(project, monkeypatch):
    from convoy_worker.training import reports

    monkeypatch.setattr(reports, "OUTPUT_FOLDER", Path("data/files"))
    code = """
def on_train_batch_end(self, *_):
    assert isinstance(self.logger, pl.pytorch.loggers.CSVLogger)
    writer = self.logger.experiment
    writer.add_image("samples/train", torch.ones(3, 4, 4), self.global_step)
    self.logger.log_image("inputs", [torch.ones(4, 4)] * 2, caption=["a", "b"])
    writer.add_image("wrong", "no image")
    writer.add_scalar("direct", 3.0, self.global_step)
    writer.flush()
    writer.config.update({"a": 1})
    open(f"{self.trainer.log_dir}/note.txt", "w").close()
Module.on_train_batch_end = on_train_batch_end
OPTIONS["logger"] = pl.pytorch.loggers.CSVLogger("data/logs")
OPTIONS["callbacks"] += [callbacks.LearningRateMonitor("epoch")]"""
    group = Group(write(project, code, shards=2)).train(1)
    assert set(group.logged_values()) == {"direct", "lr-SGD", "train_loss_step"}
    assert {"train_loss_epoch", "train_accuracy"} < set(group.train(4).logged_values())
    assert "val_loss" not in group.logged_values()
    images = sorted(path.name for path in Path("data/files/images/step-00000001").iterdir())
    assert images == ["inputs-0.png", "inputs-1.png", "samples%2Ftrain.png"]
    assert Path("data/files/note.txt").exists()
    assert_contains(group.warnings(), "'wrong' is not saved")


def test_long_mean_of_collected_losses_covers_all_shards(project):
    code = """
plain_step = Module.training_step
def training_step(self, batch, index):
    loss = plain_step(self, batch, index)
    self.losses = [*vars(self).get("losses", []), loss.item()]
    return loss
def on_train_epoch_end(self):
    self.log("epoch_loss", sum(self.losses) / len(self.losses))
    self.losses = []
Module.training_step, Module.on_train_epoch_end = training_step, on_train_epoch_end
OPTIONS["callbacks"] += [callbacks.ModelCheckpoint(monitor="epoch_loss")]"""
    group = Group(write(project, NO_NORM + code, shards=2)).train(15)
    assert_same_result(group, run_own_trainer())


def test_long_skipped_steps_leave_the_epochs_and_their_schedule_in_place(project):
    code = """
def note(trainer, module):
    with open("data/rates", "a") as file:
        print(trainer.current_epoch, f"{trainer.optimizers[0].param_groups[0]['lr']:g}", file=file)
OPTIONS["callbacks"] += [callbacks.LambdaCallback(on_validation_end=note)]
OPTIONS["num_sanity_val_steps"] = 0"""
    group = Group(write(project, code))
    for step in range(15):
        if step in (2, 4, 5, 10):
            group.steps += 1
        else:
            group.step()
    assert group.step_metrics()
    assert Path("data/rates").read_text() == "0 0.08\n1 0.064\n2 0.0512\n"


def test_split_script_for_one_device_writes_each_validation_once(project):
    code = """
def note(trainer, _module):
    if trainer.is_global_zero and not trainer.sanity_checking:
        with open("data/validations", "a") as file:
            file.write(f"{trainer.current_epoch} ")
OPTIONS["callbacks"] += [callbacks.LambdaCallback(on_validation_end=note, on_train_epoch_end=note)]
"""
    Group(write(project, code, shards=2)).train(6)
    assert Path("data/validations").read_text() == "0 0 "


def test_validation_without_memory_gets_advice_about_its_own_batch(project):
    code = "Module.validation_step = lambda self, *_: torch.empty(2**50 * bool(self.global_step))"
    with pytest.raises(ScriptFailed, match="validation ran out of memory, so lower its batch"):
        Group(write(project, code)).train(5)
