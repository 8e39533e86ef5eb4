"""The steps of a script with the Trainer of transformers, compared with that Trainer's loop."""

import importlib.util
import json
import runpy
import sys
from pathlib import Path

import pytest
import torch
from convoy_worker.process.needed_keys import needed_keys
from convoy_worker.tensors.packing import unpack
from support.forks import fork, wait_for
from support.groups import Group, Worker
from support.projects import assert_contains

pytestmark = pytest.mark.usefixtures("transformers")

EVENTS = Path("data/events")
LANGUAGE_MODEL = """
config = transformers.LlamaConfig(
    vocab_size=VOCABULARY, hidden_size=8, intermediate_size=8, num_hidden_layers=1,
    num_attention_heads=2, use_cache=False,
)
options.update(model=transformers.LlamaForCausalLM(config), callbacks=[Events()])
"""


def write(project, code="", shards=2, epochs=3, **arguments):
    """`code` is the body of the script's `customize(options)`."""
    body = "".join(f"    {line}\n" for line in [*code.splitlines(), "return"])
    project.write("hugging_face_callbacks.py")
    project.insert_before("def main():", f"def customize(options):\n{body}")
    python = {"main": True, "arguments": [json.dumps(arguments)]}
    training = {
        "epochs": epochs,
        "global_batch": 8,
        "data_shards": shards,
        "short_last_batch": True,
    }
    return project.set(python=python, training=training)


def take_events():
    events = [json.loads(line) for line in EVENTS.read_text().splitlines()]
    EVENTS.unlink()
    return events


def run_trainer(project):
    """Runs the script without Convoy. Returns its events and its weights."""

    def run():
        sys.argv = ["train.py", *project.spec["python"]["arguments"]]
        runpy.run_path("train.py", run_name="__main__")

    assert wait_for(fork(run)) == 0
    return take_events(), torch.load("data/weights.pt")


def weights_of(group):
    tensors = unpack(torch.from_numpy(group.workers[0].call("save")))
    names = [name for name in tensors if name.startswith("model.")]
    return {name.removeprefix("model."): tensors[name] for name in names}


def assert_trains_as_its_trainer(project, steps=9):
    expected_events, expected_weights = run_trainer(project)
    group = Group(project)
    for _ in range(steps):
        assert not group.steps or not group.wants_to_stop()
        group.step()
    events = take_events()
    if project.spec["training"]["data_shards"] > 1 and "form" not in project.spec["python"]:
        # Each rank has one of the two accumulated batches.
        expected_events = [event for event in expected_events if event[0] != "on_substep_end"]
    assert [event[:2] for event in events] == [event[:2] for event in expected_events]
    for (name, _, values), (_, _, expected) in zip(events, expected_events, strict=True):
        # Older versions round the logged loss.
        assert values == pytest.approx(expected, abs=2e-4), name
    torch.testing.assert_close(weights_of(group), expected_weights, atol=1e-5, rtol=0)
    return group


@pytest.mark.parametrize("python", [{}, {"form": "step"}], ids=["whole", "halved"])
def test_split_batches_give_the_weights_events_and_metrics_of_the_trainer(project, python):
    write(project, include_num_input_tokens_seen=True).set(python=python)
    group = assert_trains_as_its_trainer(project)
    assert set(group.step_metrics()) == {"loss", "accuracy", "by_position"}
    assert not group.wants_to_stop()


SUMMED_TERM = """
class Penalizing(OrderedTrainer):
    def compute_loss(self, model, *arguments, **options):
        loss = super().compute_loss(model, *arguments, **options)
        return loss + model.head.bias.square().sum() if model.training else loss
    def floating_point_ops(self, inputs):
        return inputs["input_ids"].numel()
options["kind"] = Penalizing
"""


@pytest.mark.parametrize("counts_items", [True, False])
def test_accumulated_batches_on_several_ranks_keep_their_weights(project, counts_items):
    code = f"{SUMMED_TERM}Tagger.accepts_loss_kwargs = {counts_items}"
    assert_trains_as_its_trainer(write(project, code, optim="sgd", max_grad_norm=0))


def test_batch_norm_moves_with_each_accumulated_batch_and_the_short_last_one(project):
    code = 'options["model"].norm = nn.BatchNorm1d(4)\noptions["train_dataset"] = texts(22)'
    # With Adam, rounding errors would decide the update of a bias that the norm cancels.
    assert_trains_as_its_trainer(write(project, code, shards=1, optim="sgd"))


def test_overrides_and_evaluations_that_callbacks_start_run_as_in_the_trainer(project):
    code = """
class Twice(OrderedTrainer):
    calls = 0
    def training_step(self, model, inputs, *rest):
        self.calls += self.accelerator.sync_gradients
        return sum(super(Twice, self).training_step(model, inputs, *rest) for _ in range(2))
    def evaluate(self, *arguments, **options):
        self.log({"calls": self.calls})
        return super().evaluate(*arguments, **options)
    def __init__(self, **options):
        super().__init__(**options)
        self.add_callback(OnTrainingSet(self))
class OnTrainingSet(transformers.TrainerCallback):
    def __init__(self, trainer):
        self.trainer = trainer
    def on_step_end(self, args, state, control, **_):
        control.should_evaluate |= state.global_step == 4
    def on_epoch_end(self, args, state, control, **_):
        earlier = copy.deepcopy(control)
        self.trainer.evaluate(self.trainer.train_dataset, metric_key_prefix="train")
        return earlier
options.update(kind=Twice, eval_dataset={"a": texts(7), "b": texts(3)})
"""
    arguments = {"eval_on_start": True, "eval_delay": 2, "include_for_metrics": ["inputs", "loss"]}
    group = assert_trains_as_its_trainer(write(project, code, **arguments))
    assert {"a_loss", "b_accuracy"} <= set(group.step_metrics())


def test_metrics_by_batch_and_a_plateau_scheduler_work_as_in_the_trainer(project):
    code = """
sums = []
def add_up(prediction, compute_result):
    sums.append(prediction.predictions.sum().item())
    if compute_result:
        total = sum(sums)
        sums.clear()
        return {"sum": total / 100}
options["compute_metrics"] = add_up
"""
    plateau = {"lr_scheduler_type": "reduce_lr_on_plateau", "lr_scheduler_kwargs": {"patience": 0}}
    ranking = {"metric_for_best_model": "loss", "greater_is_better": True}
    plateau["lr_scheduler_kwargs"]["mode"] = "max"
    write(project, code, batch_eval_metrics=True, **plateau, **ranking)
    assert_trains_as_its_trainer(project)


def test_early_stopping_with_a_threshold_ends_the_job_at_the_step_of_the_trainer(project):
    code = 'options["callbacks"].insert(0, transformers.EarlyStoppingCallback(1, 100.0))'
    write(project, code, metric_for_best_model="loss")
    assert assert_trains_as_its_trainer(project, steps=6).wants_to_stop()


def test_stop_that_only_the_first_rank_asks_for_ends_the_epoch_on_all(project):
    code = """
class Stop(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        control.should_training_stop = state.is_world_process_zero and state.global_step == 2
options["callbacks"].insert(0, Stop())
"""
    group = assert_trains_as_its_trainer(write(project, code), steps=2)
    assert group.wants_to_stop()
    assert group.step_metrics()


def test_ranks_divide_the_batches_of_an_evaluation(project):
    code = """
def note(logits, labels):
    with open("data/predicted", "a") as file:
        print(len(labels), file=file)
    return logits
options["preprocess_logits_for_metrics"] = note
"""
    Group(write(project, code)).train(3)
    assert sum(map(int, Path("data/predicted").read_text().split())) == 7


STREAMED_VALIDATION = """
class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(texts(7))
def note(logits, labels):
    import os
    if "RANK" in os.environ:
        with open(f"data/predicted-{os.environ['RANK']}", "a") as file:
            print(len(labels), file=file)
    return logits
options.update(eval_dataset=Stream(), preprocess_logits_for_metrics=note)
"""
OWN_PREDICTION = """
class Predicting(OrderedTrainer):
    def prediction_step(self, *arguments, **options):
        return super().prediction_step(*arguments, **options)
options["kind"] = Predicting
"""


@pytest.mark.parametrize("shards", [1, 2])
def test_streamed_validation_reports_its_number_of_samples(project, shards):
    group = Group(write(project, STREAMED_VALIDATION, shards=shards)).train(3)
    assert group.validated_samples() == 7


def test_ranks_divide_a_streamed_validation_and_get_the_metrics_of_the_trainer(project):
    assert_trains_as_its_trainer(write(project, STREAMED_VALIDATION))
    sizes = [Path(f"data/predicted-{rank}").read_text().split() for rank in range(2)]
    assert sizes == [["2", "2"] * 3, ["2", "1"] * 3]


def test_each_rank_reads_a_streamed_validation_that_it_cannot_divide(project):
    assert_trains_as_its_trainer(write(project, STREAMED_VALIDATION + OWN_PREDICTION))


def test_callback_may_predict_on_the_first_rank_alone(project):
    code = """
class Predicting(OrderedTrainer):
    def __init__(self, **options):
        super().__init__(**options)
        self.add_callback(Samples(self))
class Samples(transformers.TrainerCallback):
    def __init__(self, trainer):
        self.trainer = trainer
    def on_evaluate(self, args, state, control, **_):
        if state.is_world_process_zero:
            assert len(self.trainer.predict(texts(5)).predictions) == 5
options["kind"] = Predicting
"""
    assert Group(write(project, code)).train(6).step_metrics()


def test_epoch_whose_last_step_is_skipped_still_ends_and_evaluates(project):
    group = Group(write(project)).train(2)
    group.steps += 1
    assert group.train(1).step_metrics() is None
    assert group.train(2).step_metrics()
    names = ("on_epoch_begin", "on_epoch_end", "on_evaluate")
    events = [(name, values["step"]) for name, _, values in take_events() if name in names]
    assert events == list(zip(names * 2, [0, 3, 3, 3, 6, 6], strict=True))


def test_job_continues_from_a_checkpoint_of_the_trainer(project):
    code = 'options["callbacks"] = [Events()]'
    run_trainer(write(project, code))
    Path("data/out/checkpoint-3").rename("data/start")
    write(project, code, epochs=2, resume_from_checkpoint="data/start")
    assert "but the spec" not in assert_trains_as_its_trainer(project, steps=6).refusal()


def test_checkpoint_from_within_an_epoch_is_refused_for_its_samples_and_evaluations(project):
    run_trainer(write(project, save_strategy="steps", save_steps=4))
    write(project, resume_from_checkpoint="data/out/checkpoint-4")
    refusals = Worker(project.spec, None).runner.script.refusals.found
    assert_contains(" ".join(refusals["resume_from_checkpoint"]), "new pass", "two evaluations")


def test_evaluations_follow_the_spec_where_it_differs_from_the_trainer(project):
    group = Group(write(project, eval_strategy="steps", eval_steps=2))
    evaluated = [group.train(1).step_metrics() is not None for _ in range(6)]
    assert evaluated == [False, False, True] * 2


def test_spec_with_another_length_sets_the_schedule(project):
    expected = run_trainer(write(project, num_train_epochs=2))[1]
    group = Group(write(project, epochs=2)).train(6)
    torch.testing.assert_close(weights_of(group), expected, atol=1e-5, rtol=0)


def test_long_kill_at_any_all_reduce_of_a_step_that_evaluates_changes_nothing(project):
    # Each step is an epoch, and callbacks and the model draw random numbers.
    code = """
class Noise(transformers.TrainerCallback):
    def on_evaluate(self, args, state, control, model, **_):
        model.head.bias.data += torch.randn(VOCABULARY) / 100
options["model"].norm = nn.Sequential(nn.BatchNorm1d(4), nn.Dropout(0.1))
options["train_dataset"] = texts(8)
options["callbacks"].append(Noise())
"""
    write(project, code, epochs=100, num_train_epochs=100, logging_steps=3)
    group = Group(project, workers=2).train(2)
    for reduction in range(group.reductions):
        group.step(kill_at=reduction)
        if len(group.workers) == 1:
            group.step()
            group.add_worker()
        group.step()
    assert group.digest() == Group(project).train(group.steps).digest()


def test_new_worker_continues_with_the_state_of_the_callbacks(project):
    group = Group(write(project)).train(4)
    group.add_worker()
    assert group.train(5).digest() == Group(project).train(9).digest()


def test_long_gradient_scaler_skips_steps_as_in_the_trainer_and_moves_to_a_new_worker(project):
    # Accelerate makes a scaler only for GPUs.
    code = """
class Scaling(OrderedTrainer):
    def create_accelerator_and_postprocess(self):
        super().create_accelerator_and_postprocess()
        self.accelerator.scaler = torch.amp.GradScaler("cpu", growth_interval=2)
    def training_step(self, model, *rest):
        loss = super().training_step(model, *rest)
        if self.state.global_step == 2:
            model.head.bias.grad[0] = torch.inf
        return loss
options.update(kind=Scaling, callbacks=[Events()])
"""
    write(project, code, shards=1, max_grad_norm=0, logging_strategy="no", optim="sgd")
    assert_trains_as_its_trainer(project)
    project.set(training={"data_shards": 2})
    group = Group(project).train(3)
    group.add_worker()
    assert group.train(6).digest() == Group(project).train(9).digest()


def test_spec_for_fp16_needs_no_precision(project):
    write(project, fp16=True).set(python={"sampler": True})
    assert not project.validate(["training.precision"])["needed_keys"]


@pytest.mark.parametrize(
    ("limit", "keys"),
    [(None, {"keep_every": "1"}), (2, {}), (5, {"keep_last": "5"}), (17, {"keep_every": "1"})],
)
def test_job_keeps_the_checkpoints_that_the_trainer_would(project, limit, keys):
    Worker(write(project, save_total_limit=limit).spec, None)
    kept = {key: value for key, value in needed_keys().items() if key.startswith("checkpoints.")}
    assert kept == {f"checkpoints.{key}": value for key, value in keys.items()}


def test_batch_sampler_with_accumulation_gives_the_batches_of_the_trainer(project):
    code = """
class Batches(list):
    batch_size = 4
class Batching(transformers.Trainer):
    def get_train_dataloader(self):
        batches = Batches(list(range(start, 24, 6)) for start in range(6))
        return torch.utils.data.DataLoader(self.train_dataset, batch_sampler=batches)
options["model"].norm = nn.BatchNorm1d(4)
options["kind"] = Batching
"""
    write(project, code, shards=1, optim="sgd").set(python={"sampler": True})
    assert_trains_as_its_trainer(project)


def test_history_stays_short_and_keeps_its_evaluations_and_latest_entries():
    from convoy_worker.frameworks.hugging_face.trainer_state import MAX_HISTORY_ENTRIES, thinned

    history = [{"eval_loss" if step % 100 == 0 else "loss": step} for step in range(10_000)]
    kept = thinned(history)
    assert len(kept) <= MAX_HISTORY_ENTRIES
    assert kept[-100:] == history[-100:]
    assert sum("eval_loss" in entry for entry in kept) == 100


def test_long_gradient_checkpointing_in_bf16_gives_the_results_of_the_trainer(project):
    write(project, LANGUAGE_MODEL, shards=1, gradient_checkpointing=True, bf16=True)
    assert_trains_as_its_trainer(project.set(training={"precision": "bf16"}))


@pytest.mark.skipif(not importlib.util.find_spec("peft"), reason="needs peft")
def test_long_adapter_of_peft_gets_the_weights_of_the_trainer(project):
    code = """
import peft
lora = peft.LoraConfig(r=2, target_modules=["q_proj"], task_type="CAUSAL_LM")
options["model"] = peft.get_peft_model(options["model"], lora)
"""
    write(project, LANGUAGE_MODEL + code, gradient_checkpointing=True, optim="sgd")
    assert_trains_as_its_trainer(project)


@pytest.mark.skipif(not importlib.util.find_spec("schedulefree"), reason="needs schedulefree")
def test_long_schedule_free_optimizer_gets_the_weights_of_the_trainer(project):
    code = 'options["callbacks"] = [Events()]'
    write(project, code, optim="schedule_free_adamw", lr_scheduler_type="constant")
    digest = assert_trains_as_its_trainer(project).digest()
    group = Group(project).train(3)
    group.add_worker()
    assert group.train(6).digest() == digest


def test_long_noise_of_neftune_is_the_same_on_any_worker(project):
    plain = Group(write(project, LANGUAGE_MODEL)).train(3).digest()
    write(project, LANGUAGE_MODEL, neftune_noise_alpha=5)
    assert plain != Group(project).train(3).digest() == Group(project, workers=2).train(3).digest()


def test_long_check_accepts_the_script_and_finds_its_metrics(project):
    project = write(project, shards=2, load_best_model_at_end=True)
    keys = project.choose("python.sampler", "python.load_best", "training.best_by")
    assert keys == {"python.sampler": True, "python.load_best": True, "training.best_by": "loss"}
    assert set(project.validate()["metrics"]) == {"loss", "accuracy", "by_position"}


def test_long_generated_texts_give_the_metrics_of_the_trainer(project):
    code = """
class Generating(transformers.Seq2SeqTrainer):
    _get_train_sampler = OrderedTrainer._get_train_sampler
    def __init__(self, args, **options):
        vars(args).update(predict_with_generate=True, generation_config=None)
        vars(args).update(generation_max_length=8, generation_num_beams=2)
        super().__init__(args=args, **options)
def describe(prediction):
    return {"rows": len(prediction.predictions), "sum": prediction.predictions.sum()}
options["model"].config.pad_token_id = options["model"].generation_config.pad_token_id = 0
options.update(kind=Generating, compute_metrics=describe)
"""
    assert_trains_as_its_trainer(write(project, LANGUAGE_MODEL + code, optim="sgd"))


def test_ranks_have_their_own_models_and_share_a_dataset_that_is_a_list(project):
    ranks = Worker(write(project).spec, None).runner.ranks
    first, second = (ranks.get(index).state.root["loop"].trainer for index in range(2))
    assert first.model is not second.model
    assert first.train_dataset is second.train_dataset


def test_start_of_a_worker_sends_no_evaluation_to_the_callbacks(project):
    metrics = dict(Worker(write(project).spec, None).runner.sample_metrics())
    assert set(metrics) == {"loss", "accuracy", "by_position"}
    assert {event[0] for event in take_events()} == {"on_train_begin"}


STOPPER = 'options["callbacks"].insert(0, transformers.EarlyStoppingCallback(1))\n'
COPIED_KEYS = {
    "python": {"form": "loss", "clip_norm": 0.3, "sampler": True},
    "training": {"precision": "f16", "patience": 1, "best_by": "loss", "short_last_batch": False},
}


def test_keys_that_were_copied_from_the_trainer_are_not_refused(project):
    write(project, STOPPER, fp16=True, metric_for_best_model="loss")
    assert not Worker(project.set(**COPIED_KEYS).spec, None).runner.refusal()


def test_clipping_that_the_spec_repeats_is_applied_once(project):
    assert_trains_as_its_trainer(write(project, optim="sgd").set(python={"clip_norm": 0.3}))


def test_clipping_and_patience_of_the_spec_replace_those_of_the_trainer(project):
    arguments = {"optim": "sgd", "metric_for_best_model": "loss", "greater_is_better": True}
    expected = run_trainer(write(project, max_grad_norm=0.1, **arguments))[1]
    write(project, STOPPER, **arguments).set(python={"clip_norm": 0.1}, training={"patience": 5})
    group = Group(project).train(6)
    assert not group.wants_to_stop()
    torch.testing.assert_close(weights_of(group.train(3)), expected, atol=1e-5, rtol=0)
    assert_contains(group.refusal(), "python.clip_norm = 0.1", "training.patience = 5")


def test_trainer_that_never_evaluates_has_no_validation(project):
    assert Worker(write(project, eval_strategy="no").spec, None).runner.script.step_metrics is None


def test_features_that_cannot_run_are_refused_by_name(project):
    code = """
class Skip(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        control.should_epoch_stop = True
options["callbacks"].append(Skip())
"""
    write(project, code, fsdp="full_shard", auto_find_batch_size=True)
    names = ["auto_find_batch_size", "fsdp", "should_epoch_stop"]
    assert [name for name in project.validate()["names_to_accept"] if "." not in name] == names


OUTSIDE_WEIGHT = """
scale = nn.Parameter(torch.ones(3))
options["optimizers"] = torch.optim.SGD([*options["model"].parameters(), scale]), None
"""


def test_optimizer_with_a_weight_outside_the_model_gets_a_cure_that_works(project):
    assert_contains(write(project, OUTSIDE_WEIGHT).error(), "shape [3]", "attribute of the model")
    write(project, OUTSIDE_WEIGHT + 'options["model"].scale = scale')
    assert "scale" in weights_of(Group(project).train(1))


def refused_features(project):
    found = Worker(project.spec, None).runner.script.refusals.found
    return [name for name in found if "." not in name]


@pytest.mark.parametrize(
    ("arguments", "refused"),
    [
        ({"save_steps": 4}, ["save_steps"]),
        ({"save_steps": 4, "save_total_limit": 2}, []),
        ({"save_steps": 6}, []),
        ({"max_steps": 1000}, []),
    ],
)
def test_checkpoints_that_the_job_would_not_keep_are_refused(project, arguments, refused):
    assert refused_features(write(project, save_strategy="steps", **arguments)) == refused


def test_callback_that_sends_the_empty_checkpoint_elsewhere_is_refused(project):
    code = """
class Backup(transformers.TrainerCallback):
    def on_save(self, args, state, control, **_):
        self.send(args.output_dir)
    def send(self, folder):
        shutil.copytree(folder, "data/copy")
options["callbacks"].append(Backup())
"""
    assert refused_features(write(project, code)) == ["on_save"]


@pytest.mark.parametrize(
    ("line", "global_batch", "refused"),
    [
        ("arguments.learning_rate *= arguments.world_size", 16, ["world_size"]),
        ("devices = torch.distributed.get_world_size()", 16, ["world_size"]),
        ("import os; devices = int(os.environ.get('WORLD_SIZE', 1))", 16, ["world_size"]),
        ("import os; devices = os.getenv('WORLD_SIZE', 1)", 16, ["world_size"]),
        ("import os; is_distributed = os.getenv('WORLD_SIZE') is not None", 16, []),
        ("import os; is_distributed = int(os.getenv('WORLD_SIZE', '1')) > 1", 16, []),
        ("import os; is_distributed = 'WORLD_SIZE' in os.environ", 16, []),
        ("arguments.learning_rate *= arguments.world_size", 8, []),
        ("print(4 * arguments.world_size)", 16, []),
        ("is_distributed = arguments.world_size > 1", 16, []),
    ],
)
def test_early_world_size_is_refused_if_the_job_has_more_devices(
    project, line, global_batch, refused
):
    write(project, 'options["callbacks"] = []')
    project.insert_before("    customize(options)", f"    {line}")
    assert refused_features(project.set(training={"global_batch": global_batch})) == refused


def test_world_size_in_a_callback_is_refused_with_a_cure_that_works(project):
    code = """
class Counting(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        assert args.world_size == 2
options["callbacks"] = [Counting()]
"""
    write(project, code).set(training={"global_batch": 16})
    assert "args.world_size is 1 in: Counting" in Group(project).refusal()
    cured = code.replace("args.world_size", "torch.distributed.get_world_size()")
    write(project, cured).set(training={"global_batch": 16})
    assert "world_size" not in Group(project).train(1).refusal()
