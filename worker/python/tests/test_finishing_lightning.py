"""The code of a Lightning script before and after its call of `fit()`."""

import csv
import importlib.util
import json
import os
import shutil
import warnings
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from convoy_worker.script.takeover import reusing_unlogged_version
from convoy_worker.tensors.files import read_tensors
from support.finished_jobs import RETURNED_WEIGHTS, Job, assert_same_results, files_in
from support.projects import assert_contains, read_script

pytestmark = pytest.mark.usefixtures("lightning")

AVERAGE = """
class Average(pl.Callback):
    def on_train_start(self, trainer, module):
        self.bias = module.layer.bias.detach().clone()

    def on_train_batch_end(self, trainer, module, *_):
        self.bias.lerp_(module.layer.bias.detach(), 0.5)

    def on_save_checkpoint(self, trainer, module, checkpoint):
        checkpoint["state_dict"]["layer.bias"] = self.bias.clone()

    def on_train_end(self, trainer, module):
        module.layer.bias.data.copy_(self.bias)
        Path(f"ended-{trainer.current_epoch}").touch(exist_ok=False)

callbacks.append(Average())"""
# Callbacks whose state or ending hook matters after training.
CALLBACKS = {
    "stopping": "EarlyStopping('valid_loss', patience=1)",
    "swa": "StochasticWeightAveraging(0.01, swa_epoch_start=2, annealing_epochs=1, device=None)",
    "pruning": "ModelPruning('l1_unstructured', [(model.layer, 'weight')], amount=0.25)",
}
FIT = "trainer.fit(model, data)"


def script(before_trainer="", before_fit="", after_fit="", fit=FIT):
    source = read_script("lightning_to_finish.py").replace(FIT, fit)
    source = source.replace("# before the Trainer", before_trainer)
    return source.replace("# before fit", before_fit).replace("# after fit", after_fit)


def logged(folder, name):
    with open(f"{folder}/logs/lightning_logs/version_0/metrics.csv") as file:
        rows = [row for row in csv.DictReader(file) if row[name]]
    return [float(row[column] or -1) for row in rows for column in ("epoch", "step", name)]


def assert_like_plain_script(job, keep_best=2):
    job.run_plainly()
    output = job.train(keep_best).finish()
    assert "warning: " not in output
    assert files_in("worker") == []
    assert files_in("rest") == files_in("plain")
    return assert_same_results()


def test_rest_leaves_the_files_and_results_of_the_plain_script(project):
    results = assert_like_plain_script(Job(project, script()))
    assert results["best"] != results["final"]
    for name in ("train_loss", "valid_loss", "test_mean"):
        assert logged("rest", name) == pytest.approx(logged("plain", name), abs=1e-5)
    assert not RETURNED_WEIGHTS.exists()


def test_long_default_checkpoint_has_the_final_state(project):
    source = script("callbacks[0] = checkpoint = pl.callbacks.ModelCheckpoint()")
    assert_like_plain_script(Job(project, source))
    name = "logs/lightning_logs/version_0/checkpoints/epoch=3-step=16.ckpt"
    plain, rest = (torch.load(f"{folder}/{name}") for folder in ("plain", "rest"))
    torch.testing.assert_close(
        rest["optimizer_states"][0]["state"], plain["optimizer_states"][0]["state"]
    )
    assert rest["lr_schedulers"] == plain["lr_schedulers"]
    assert [rest["epoch"], rest["global_step"]] == [plain["epoch"], plain["global_step"]]


def test_averaged_weights_are_saved_and_returned(project):
    assert_like_plain_script(Job(project, script(AVERAGE)))
    assert read_tensors(RETURNED_WEIGHTS).keys() == {"layer.weight", "layer.bias"}


@pytest.mark.parametrize("name", CALLBACKS)
def test_long_callbacks_of_lightning_end_as_in_the_plain_script(project, name):
    source = script(f"callbacks.append(pl.callbacks.{CALLBACKS[name]})")
    assert_like_plain_script(Job(project, source))


def test_long_checkpoints_within_epochs_have_their_own_names(project):
    code = "options |= dict(max_epochs=None, max_steps=14, val_check_interval=2)"
    project.set(training={"steps": 14, "evaluate_every_steps": 2, "epochs": 7})
    assert_like_plain_script(Job(project, script(code)))


def test_long_job_continues_from_the_scripts_own_checkpoint(project):
    start = Path("start.ckpt").absolute()
    saving = f"trainer.save_checkpoint({str(start)!r})"
    Job(project, script("options['max_epochs'] = 1", after_fit=saving)).run_plainly()
    shutil.rmtree("plain")
    fit = f"trainer.fit(model, data, ckpt_path={str(start)!r})"
    project.set(training={"epochs": 3})
    assert_like_plain_script(Job(project, script(fit=fit)))
    assert logged("rest", "valid_loss") == pytest.approx(logged("plain", "valid_loss"), abs=1e-5)


def test_long_logger_gets_the_means_of_epochs_and_nothing_from_workers(project):
    source = script(before_fit="trainer.logger.log_hyperparams({'a': 1}); trainer.logger.save()")
    source = source.replace('"train_loss", loss', '"train_loss", loss, on_epoch=True')
    source = source.replace('"log_every_n_steps": 2', '"log_every_n_steps": 3')
    source = source.replace("lightning.pytorch", "pytorch_lightning")
    assert_like_plain_script(Job(project, source))
    for name in ("train_loss_step", "train_loss_epoch"):
        assert logged("rest", name) == pytest.approx(logged("plain", name), abs=1e-5)


def test_logger_gets_the_names_of_the_script(project):
    source = script("callbacks.append(pl.callbacks.LearningRateMonitor('epoch'))")
    names = '"loss/train": loss, "train/loss": loss, "train/a": 1.0'
    source = source.replace('log("train_loss", loss)', f"log_dict({{{names}}})")
    source = source.replace("-{valid_loss:.2f}", "").replace("valid_loss", "loss/val")
    assert_like_plain_script(Job(project, source))
    file = "logs/lightning_logs/version_0/metrics.csv"
    plain, rest = (Path(folder, file).read_text().splitlines()[0] for folder in ("plain", "rest"))
    # Lightning 2.1 orders the columns at random.
    assert sorted(rest.split(",")) == sorted(plain.split(","))
    for name in set(plain.split(",")) - {"epoch", "step"}:
        assert logged("rest", name)[2::3] == pytest.approx(logged("plain", name)[2::3], abs=1e-5)


def test_first_of_equal_scores_is_the_best_and_is_named_if_lost(project):
    source = script().replace("(self.layer.bias - 0.2).abs().sum()", "1.0")
    job = Job(project, source.replace("save_top_k=2", "save_top_k=1"))
    assert "warning: " not in job.train(keep_best=1).finish()
    assert json.loads(Path("rest/results.json").read_text())["best_name"].startswith("epoch=0")
    del job.result["checkpoints"][0]
    assert_contains(job.finish(), "step 4 had the best valid_loss, but the job has not kept it")


def test_script_for_one_device_is_not_advised_to_synchronize_its_logs(project):
    source = script().replace('"train_loss", loss', '"train_loss", loss, on_epoch=True')
    job = Job(project, source)
    with warnings.catch_warnings():
        warnings.filterwarnings("error", ".*sync_dist")
        assert job.train().result["steps"] == 16


@pytest.mark.skipif(not importlib.util.find_spec("jsonargparse"), reason="LightningCLI needs it")
def test_long_command_line_interface_saves_its_configuration_once(project):
    fit = """
from lightning.pytorch.cli import LightningCLI
defaults = options | {"callbacks": callbacks, "logger": False, "devices": "auto"}
cli = LightningCLI(Module, Data, seed_everything_default=1, trainer_defaults=defaults, args=["fit"])
trainer, model, data = cli.trainer, cli.model, cli.datamodule"""
    assert_like_plain_script(Job(project, script(fit=fit)))
    assert Path("rest/config.yaml").exists()


def test_long_stopper_knows_its_best_score_if_convoy_applies_its_patience(project):
    stopper = "callbacks.append(pl.callbacks.EarlyStopping('valid_loss', patience=9))"
    check = "assert callbacks[1].best_score == checkpoint.best_model_score"
    project.set(training={"patience": 9})
    Job(project, script(stopper, after_fit=check)).train().finish()


def test_log_folder_with_only_the_checkpoint_of_an_earlier_run_is_not_reused(tmp_path):
    checkpoints = tmp_path / "version_0/checkpoints"
    checkpoints.mkdir(parents=True)
    choose_version = reusing_unlogged_version(lambda _logger: 1)
    logger = SimpleNamespace(root_dir=tmp_path)
    assert choose_version(logger) == 0
    (checkpoints / "epoch=1.ckpt").touch()
    assert choose_version(logger) == 1


def test_long_workers_and_the_rest_share_a_log_folder_that_the_script_creates(project):
    code = "Path(trainer.logger.log_dir, 'samples').mkdir(parents=True, exist_ok=True)"
    source = script(before_fit=code).replace('"logs"', repr(str(Path("logs").absolute())))
    job = Job(project, source)
    job.start_worker()
    job.train().finish()
    assert os.listdir("logs/lightning_logs") == ["version_0"]
    job.finish()
    assert sorted(os.listdir("logs/lightning_logs")) == ["version_0", "version_1"]


def test_long_periodic_checkpoints_are_saved_if_the_job_has_kept_them(project):
    code = "callbacks.append(pl.callbacks.ModelCheckpoint('all', save_top_k=-1, every_n_epochs=2))"
    assert_like_plain_script(Job(project, script(code)), keep_best=4)
    assert files_in("rest/all") == ["epoch=1-step=8.ckpt", "epoch=3-step=16.ckpt"]


def test_long_checkpoints_that_the_job_has_not_kept_are_named(project):
    code = "callbacks.append(pl.callbacks.ModelCheckpoint('steps', every_n_train_steps=5))"
    output = Job(project, script(code)).train(keep_best=0).finish()
    assert_contains(output, "had the best valid_loss, but the job has not kept it", "of step 15")
    assert files_in("rest/steps") == ["epoch=3-step=16.ckpt"]
    results = json.loads(Path("rest/results.json").read_text())
    assert results["best_name"].startswith("epoch=3-step=16")


def test_unseeded_split_is_that_of_the_workers(project):
    record = "Path('split').write_text(str([self.splits[2].indices, INPUTS.sum()]))"
    source = script().replace("pl.seed_everything(1)", "")
    source = source.replace("[32, 8, 8])", f"[32, 8, 8]); {record}")
    Job(project, source).train().finish()
    assert Path("rest/split").read_text() == Path("worker/split").read_text()


def test_long_rate_finder_and_validation_run_before_training(project):
    code = """
pl.tuner.Tuner(trainer).lr_find(model, data, min_lr=1e-4, max_lr=0.05, num_training=14)
assert model.hparams.learning_rate != 0.01
trainer.validate(model, data)"""
    assert_like_plain_script(Job(project, script(before_fit=code)))


def test_long_rate_that_differs_from_the_jobs_is_named(project):
    code = "pl.tuner.Tuner(trainer).lr_find(model, data, max_lr=0.05, num_training=14)"
    job = Job(project, script(before_fit=code)).train()
    job.result["rows"][0]["learning_rate"] = 0.5
    assert_contains(job.finish(), "after lr_find()", "was 0.5 in the job")


def test_batch_size_finder_is_refused_by_name_even_if_the_script_catches_errors(project):
    code = "try:\n    pl.tuner.Tuner(trainer).scale_batch_size(model, data)\nexcept:\n    pass"
    _, output = Job(project, script(before_fit=code)).start_worker()
    assert_contains(output, "calls scale_batch_size()", "run it once without Convoy")


def test_long_hardware_is_overridden_at_the_top_level(project):
    job = Job(project, script("options |= dict(accelerator='gpu', devices=4, strategy='ddp')"))
    job.spec["python"]["main"] = False
    assert_contains(job.start_worker()[1], "set python.main = true")
    job.spec["python"]["main"] = True
    job.train().finish()


def test_finally_block_tests_and_saves_only_the_trained_model(project):
    fit = f"""
try:
    {FIT}
except:
    torch.save(model.state_dict(), "interrupted.pt")
finally:
    Path("tested").write_text(str(trainer.test(model, data)))
raise SystemExit"""
    Job(project, script(fit=fit)).train().finish()
    assert files_in("worker") == []
    assert Path("rest/tested").exists()
    assert not Path("rest/interrupted.pt").exists()


def test_long_second_stage_trains_in_one_process_with_a_warning(project):
    job = Job(project, script(after_fit="pl.Trainer(max_epochs=1, logger=False).fit(model, data)"))
    assert_contains(job.train().finish(), "warning: train.py:", "trains again, in this one process")
    assert "checkpoints/epoch=0-step=4.ckpt" in files_in("rest")
    last = torch.load("rest/checkpoints/epoch=0-step=4.ckpt")["state_dict"]
    torch.testing.assert_close(read_tensors(RETURNED_WEIGHTS), dict(last), atol=0, rtol=0)


def test_long_second_stage_on_several_devices_is_refused(project):
    again = "pl.Trainer(max_epochs=1, devices=4, logger=False).fit(model, data)"
    code, output = Job(project, script(after_fit=again)).train().try_to_finish()
    assert code == 1
    assert_contains(output, "train.py:", "with 4 devices", "accumulate_grad_batches by 4")


def test_failures_of_the_rest_are_reported(project):
    job = Job(project, script()).train()

    def failure_of(source):
        Path("train.py").write_text(source)
        code, output = job.try_to_finish()
        assert code != 0
        return output

    output = failure_of(script(after_fit="1 / 0"))
    assert_contains(output, "train.py", "ZeroDivisionError")
    assert "convoy_worker" not in output
    assert_contains(failure_of(script(after_fit="raise SystemExit('no luck')")), "no luck")
    skipping = script(before_fit="if Path('logs').exists(): raise SystemExit")
    assert_contains(failure_of(skipping), "ended before the call", "move the files")
    catching = f"try:\n    {FIT}\nexcept Exception:\n    Path('went on').touch()"
    output = failure_of(script("model.extra = torch.nn.Linear(1, 1)", fit=catching))
    assert_contains(output, "state_dict keys differ")
    assert not Path("rest/went on").exists()


def test_start_of_the_rest_keeps_the_files_that_training_has_written(project):
    code = """
class Notes(pl.Callback):
    def on_train_start(self, trainer, module):
        Path("epochs.csv").write_text("epoch\\n")
        Path("dated.log").write_text(f"{os.getpid()}\\n")

    def on_train_epoch_end(self, trainer, module):
        for name in ("epochs.csv", "dated.log"):
            with open(name, "a") as file:
                print(trainer.current_epoch, file=file)

callbacks.append(Notes())"""
    job = Job(project, script(code)).train()
    Path("worker").rename("rest")
    assert_contains(job.finish(), "dated.log.train-1")
    assert Path("rest/epochs.csv").read_text() == "epoch\n0\n1\n2\n3\n"
    assert Path("rest/dated.log.train-1").read_text().endswith("\n0\n1\n2\n3\n")


def test_epoch_whose_step_was_the_jobs_last_and_was_skipped_ends_in_the_rest(project):
    code = """
def note(trainer, module):
    with open("epochs", "a") as file:
        print(trainer.current_epoch, "valid_loss" in trainer.callback_metrics, file=file)
callbacks.append(pl.callbacks.LambdaCallback(on_validation_end=note, on_train_epoch_end=note))"""
    Job(project, script(code)).train(skipped=[16]).finish()
    # The first line is from the sanity check.
    assert Path("rest/epochs").read_text().splitlines()[1:] == ["3 True"] * 2
    assert logged("rest", "valid_loss")[1::3] == [3, 7, 11, 15]


def test_file_that_the_rest_creates_and_rewrites_gets_no_copy(project):
    code = 'Path("status").write_text("starting up")\nPath("status").write_text("up")'
    assert "warning: " not in Job(project, script(code)).train().finish()
    assert "status.train-1" not in files_in("rest")


def test_files_of_training_survive_a_kill_and_a_cleanup_at_the_start_of_the_rest(project):
    code = """
import shutil
if Path("is trained").exists():
    Path("epochs.csv").write_text("epoch\\n")
    shutil.rmtree("plots", ignore_errors=True)
    Path("scratch").write_text("temporary")
    os.remove("scratch")
    if not Path("was killed").exists():
        Path("was killed").touch()
        os._exit(9)"""
    job = Job(project, script(code)).train()
    Path("rest/plots").mkdir(parents=True)
    Path("rest/plots/0.svg").write_text("first epoch")
    Path("rest/epochs.csv").write_text("epoch\n0\n1\n")
    Path("rest/is trained").touch()
    assert job.try_to_finish()[0] == 9
    assert_contains(job.finish(), "was put back", "has deleted")
    assert Path("rest/epochs.csv").read_text() == "epoch\n0\n1\n"
    assert files_in("data/deleted") == ["plots/0.svg"]
    assert Path("data/deleted/plots/0.svg").read_text() == "first epoch"
    assert not Path("data/backups").exists()


def test_worker_builds_its_trainer_in_a_slurm_step_of_several_tasks(project, monkeypatch):
    monkeypatch.setenv("SLURM_NTASKS", "2")
    job = Job(project, script(before_fit="assert os.environ['SLURM_NTASKS'] == '2'"))
    code, output = job.start_worker()
    assert code == 0, output
