"""The code of a Hugging Face script before and after its call of `train()`."""

import importlib.util
import json
from pathlib import Path

import pytest
import torch
from convoy_worker.tensors.files import read_tensors
from support.finished_jobs import RETURNED_WEIGHTS, Job, assert_same_results, files_in
from support.projects import assert_contains, read_script

pytestmark = pytest.mark.usefixtures("transformers")

COUNTER = """
class Counter(transformers.TrainerCallback):
    steps = 0

    def on_step_end(self, *_, **__):
        self.steps += 1

    def on_train_end(self, *_, **__):
        Path(f"ended-{self.steps}").touch(exist_ok=False)

callbacks.append(Counter())"""
TRACKER = """
class Tracker(transformers.integrations.TensorBoardCallback):
    def __init__(self):
        self.tb_writer = None

    def on_train_begin(self, *_, **__):
        Path("run").touch(exist_ok=False)

    def on_log(self, args, state, control, **_):
        with open("tracked", "a") as file:
            print(state.global_step, file=file)

callbacks.append(Tracker())"""
ADAPTER = """
import peft
lora = peft.LoraConfig(task_type="SEQ_CLS", r=2, target_modules=["query", "value"])
model = peft.get_peft_model(model, lora)
options |= {"save_total_limit": 1, "label_names": ["labels"]}"""


def script(before_trainer="", before_train="", after_train=""):
    source = read_script("hugging_face_to_finish.py")
    source = source.replace("# before the Trainer", before_trainer)
    return source.replace("# before train", before_train).replace("# after train", after_train)


def job_of(project, source, load_best=True):
    return Job(project, source, load_best=load_best)


def history_in(folder):
    return json.loads(Path(folder, "out/trainer_state.json").read_text())["log_history"]


def logged(folder, name):
    return [entry[name] for entry in history_in(folder) if name in entry]


def assert_like_plain_script(job, keep_last=1):
    # The plain script must get the samples in their order too.
    source = Path("train.py").read_text()
    in_order = "transformers.Trainer._get_train_sampler = lambda *_: range(32)\n"
    Path("train.py").write_text(source.replace("def samples", in_order + "def samples"))
    job.run_plainly()
    Path("train.py").write_text(source)
    output = job.train(keep_last=keep_last).finish()
    assert "warning: " not in output
    assert files_in("worker") == []
    assert files_in("rest") == files_in("plain")
    assert not RETURNED_WEIGHTS.exists()
    assert list(map(set, history_in("rest"))) == list(map(set, history_in("plain")))
    assert logged("rest", "total_flos")[0] > 0
    # Older versions round the losses that they log.
    for name in ("step", "epoch", "loss", "eval_loss", "grad_norm", "learning_rate", "total_flos"):
        assert logged("rest", name) == pytest.approx(logged("plain", name), abs=1e-4)
    return assert_same_results()


def test_rest_leaves_the_files_and_results_of_the_plain_script(project):
    results = assert_like_plain_script(job_of(project, script()))
    assert results["returned"] == pytest.approx(min(logged("rest", "eval_loss")))
    assert results["returned"] < logged("rest", "eval_loss")[-1]
    assert json.loads(Path("rest/out/train_results.json").read_text())["train_runtime"] == 100


def test_long_final_weights_are_returned_unless_the_script_asks_for_the_best(project):
    code = "options |= dict(load_best_model_at_end=False, save_strategy='steps')"
    results = assert_like_plain_script(job_of(project, script(code), load_best=False))
    assert results["returned"] == pytest.approx(logged("rest", "eval_loss")[-1])


def test_long_stopped_job_ends_as_the_plain_script(project):
    code = "callbacks.append(transformers.EarlyStoppingCallback(1))\n"
    code += (
        "options |= dict(eval_strategy='steps', save_strategy='steps', eval_steps=3, save_steps=3)"
    )
    project.set(training={"steps": 16, "evaluate_every_steps": 3, "epochs": 6})
    results = assert_like_plain_script(job_of(project, script(code)))
    assert results["position"][0] < 16


def test_long_older_checkpoints_get_their_folders(project):
    job = job_of(project, script("options['save_total_limit'] = None"))
    assert_like_plain_script(job, keep_last=4)
    for step in (4, 12):
        name = f"out/checkpoint-{step}/model.safetensors"
        rest, plain = (read_tensors(Path(folder, name)) for folder in ("rest", "plain"))
        torch.testing.assert_close(rest["classifier.bias"], plain["classifier.bias"])


def test_long_plateau_scheduler_has_seen_the_last_evaluation(project):
    before = "options['lr_scheduler_type'] = 'reduce_lr_on_plateau'"
    after = "Path('evaluations').write_text(str(trainer.lr_scheduler.last_epoch))"
    before += "\noptions['load_best_model_at_end'] = False"
    assert_like_plain_script(job_of(project, script(before, after_train=after), load_best=False))
    assert Path("rest/evaluations").read_text() == Path("plain/evaluations").read_text() == "4"


def test_long_callback_ends_training_with_its_state(project):
    assert_like_plain_script(job_of(project, script(COUNTER)))


def test_long_tracker_gets_everything_once_including_an_evaluation_before_training(project):
    assert_like_plain_script(job_of(project, script(TRACKER, "trainer.evaluate()")))
    assert Path("rest/tracked").read_text() == Path("plain/tracked").read_text()


@pytest.mark.skipif(not importlib.util.find_spec("peft"), reason="PEFT is not installed")
def test_long_adapter_is_saved(project):
    assert_like_plain_script(job_of(project, script(ADAPTER)))
    assert "adapter_model.safetensors" in files_in("rest/out")


def test_long_best_step_that_the_job_has_not_kept_is_not_taken_from_an_earlier_run(project):
    job = job_of(project, script())
    job.train().finish()
    assert_contains(job.train(keep_best=0).finish(), "had the best loss, but the job has not kept")
    results = json.loads(Path("rest/results.json").read_text())
    assert results["best_folder"] == "out/checkpoint-16"
    assert results["best_metric"] == logged("rest", "eval_loss")[-1]


def test_long_second_run_of_the_rest_gives_the_same_although_it_finds_checkpoints(project):
    resuming = "trainer.train(resume_from_checkpoint=Path('out/checkpoint-16').exists())"
    job = job_of(project, script().replace("trainer.train()", resuming))
    job.train().finish()
    first = Path("rest/results.json").read_text()
    job.finish()
    assert Path("rest/results.json").read_text() == first


def test_workers_create_no_repository_and_need_no_deepspeed(project):
    code = "options |= dict(push_to_hub=True, deepspeed='missing.json')\n"
    code += "import huggingface_hub\nhuggingface_hub.constants.HF_HUB_OFFLINE = True"
    exit_code, output = job_of(project, script(code)).start_worker()
    assert exit_code == 0, output


def test_search_is_refused_by_name(project):
    job = job_of(project, script(before_train="trainer.hyperparameter_search()"))
    assert_contains(job.start_worker()[1], "calls hyperparameter_search()", "convoy sweep")


def test_long_epoch_whose_step_was_the_jobs_last_and_was_skipped_ends_in_the_rest(project):
    code = """
class Note(transformers.TrainerCallback):
    def on_epoch_end(self, args, state, control, **_):
        Path(f"ended-{state.global_step}").touch(exist_ok=False)

callbacks.append(Note())"""
    job_of(project, script(code)).train(skipped=[16]).finish()
    assert [name for name in files_in("rest") if name.startswith("ended")] == ["ended-16"]
    assert len(logged("rest", "eval_loss")) == 4
