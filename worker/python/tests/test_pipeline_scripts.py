"""Scripts with a pipeline get the spec that it implies, and pass the check with that spec."""

import json
import runpy
from pathlib import Path

import pytest
from convoy_worker import interface
from convoy_worker.data.pipelines.locations import without_secrets
from convoy_worker.process.errors import ScriptError
from convoy_worker.process.needed_keys import needed_keys
from support.projects import CheckFailed, assert_contains
from support.streams import SAMPLES, write_parquet, write_shards

DATA_KEYS = ("python.decode", "data.train", "data.sources", "data.test")
# Each batch must hold what the library yields for its samples.
COMPARING_LOSS = """
def model():
    return nn.Linear(1, 1)
def optimizer(model, steps):
    return torch.optim.SGD(model.parameters(), 0.1)
def loss(model, batch, progress):
    for row, number in enumerate(batch["number"].tolist()):
        sample = {name: column[row] for name, column in batch.items()}
        assert exact(sample) == EXPECTED[number], (exact(sample), EXPECTED[number])
    return model(torch.ones(1)).sum()
def collate(samples):
    columns = {name: [sample[name] for sample in samples] for name in samples[0]}
    return columns | {"number": torch.tensor(list(map(int, columns["number"])))}
del evaluate
from support.streams import exact
EXPECTED = {}
for source in SOURCES():
    for sample in source:
        number = int(sample["number"])
        EXPECTED[number] = exact(sample | {"number": torch.tensor(number)})
"""
SHARDS = """
import webdataset as wds
def shards(urls):
    data = wds.WebDataset(urls, shardshuffle=2).shuffle(9).decode("rgb8")
    return data.map(lambda sample: sample | {"number": sample["meta.json"]["number"]})
def dataset():
    return shards("data/train-{00..03}.tar")
def validation_dataset():
    return shards("data/test-00.tar")
SOURCES = lambda: [dataset(), validation_dataset()]
"""
ROWS = """
import datasets
def rows(name):
    files = f"data/{name}-*.parquet"
    return datasets.load_dataset("parquet", data_files=files, split="train", streaming=True)
def dataset():
    mix = datasets.interleave_datasets([rows("a"), rows("b")], [0.75, 0.25], seed=0)
    return mix.shuffle(seed=0).with_format("numpy")
del validation_dataset
SOURCES = lambda: [rows(name).with_format("numpy") for name in "ab"]
"""
OWN_ITERATION = """
class Endless(torch.utils.data.IterableDataset):
    def __iter__(self):
        yield from ()
"""


def choose(project, *keys):
    """Like `convoy new`, which also writes the format."""
    open_keys = {*DATA_KEYS, *keys}
    while needed := project.validate(open_keys)["needed_keys"]:
        open_keys -= needed.keys()
        for key, value in needed.items():
            table, name = key.split(".")
            project.set(data={"format": "raw"})
            project.spec[table][name] = json.loads(value)
    return project


def load(project, counts=(SAMPLES,), test_samples=12, shards=1, **data):
    """Imports the script as a worker does, which takes less time than a whole check."""
    files = {"train": absolute("data/train-{0..3}.tar"), "test": absolute("data/test-0.tar")}
    if not test_samples:
        del files["test"]
    project.set(python={"decode": True}, data={"format": "raw", **files, **data})
    has_ranks = project.spec["python"].get("main", False)
    samples = (list(counts), test_samples)
    return interface.import_script(
        json.dumps(project.spec), has_ranks, False, None, shards, samples
    )


def absolute(path):
    return str(Path(path).absolute())


def needed():
    return {key.partition(".")[2]: json.loads(value) for key, value in needed_keys().items()}


def warnings_of(runner):
    return "\n".join(map(str, runner.script.warning_log.warnings.values()))


@pytest.mark.usefixtures("wds")
def test_long_batches_of_tar_shards_hold_the_samples_of_webdataset(project):
    write_shards()
    write_shards("test", files=1, first=100)
    report = choose(project.tiny(SHARDS, COMPARING_LOSS)).validate()
    assert project.spec["data"]["train"] == absolute("data/train-{00..03}.tar")
    assert (report["train_samples"], report["validation_samples"]) == (SAMPLES, 12)
    assert report["warnings"] == []


@pytest.mark.usefixtures("datasets")
def test_long_batches_of_mixed_parquet_files_hold_the_samples_of_datasets(project):
    write_parquet("a")
    write_parquet("b", files=2, first=100)
    refusal = choose(project.tiny(ROWS, COMPARING_LOSS)).validate()["refusal"]
    assert_contains(str(refusal), "have 64 samples", "epoch_length")
    assert project.spec["data"]["sources"] == [
        {"name": "source-1", "train": absolute("data/a-{00..03}-of-04.parquet"), "weight": 0.75},
        {"name": "source-2", "train": absolute("data/b-{00..01}-of-02.parquet"), "weight": 0.25},
    ]


def plain(project, pipeline):
    code = f"""
import webdataset as wds
del validation_dataset
def dataset():
    return wds.WebDataset("data/train-{{0..3}}.tar", shardshuffle=9){pipeline}"""
    return project.tiny(code)


@pytest.mark.usefixtures("wds")
def test_spec_without_the_files_is_told_what_to_write(project):
    error = plain(project, "").error()
    assert_contains(error, "convoy new", "python.decode = true", 'train-{0..3}.tar"')


def with_urls(project, urls):
    return project.tiny(f"""
import webdataset as wds
del validation_dataset
def dataset():
    return wds.WebDataset({urls!r}, shardshuffle=9)""")


@pytest.mark.usefixtures("wds")
def test_suggested_value_has_all_urls_with_their_queries(project):
    urls = [f"http://localhost:1/{number}.tar?download=1" for number in (0, 2)]
    assert_contains(with_urls(project, urls).error(), "::".join(urls))


@pytest.mark.parametrize(
    "url",
    [
        "http://hunter2@localhost/a.tar",
        "http://localhost/a.tar?download=1&X-Amz-Signature=hunter2",
        "http://localhost/a.tar?access_token=hunter2::http://localhost/b.tar",
        "http://localhost/a.tar?t=hunter2-0123456789",
    ],
)
def test_secret_is_found_in_any_part_of_a_url(url):
    assert "hunter2" not in without_secrets(json.dumps(url))


@pytest.mark.usefixtures("wds")
def test_url_with_a_secret_is_not_written_but_may_be_named_by_the_user(project):
    url = "http://me:hunter2@localhost:1/a.tar"
    with_urls(project, url)
    with pytest.raises(CheckFailed) as failure:
        project.validate(DATA_KEYS)
    error = str(failure.value)
    assert_contains(error, "localhost:1/a.tar", "--set data.train=")
    assert "hunter2" not in error
    runner = load(project, test_samples=0, train=url)
    assert runner.refusal() is None


@pytest.mark.usefixtures("wds")
def test_differences_from_the_pipeline_are_refused(project):
    plain(project, ".select(bool).with_epoch(1000)")
    runner = load(project, test_samples=0, train="s3://bucket/other.tar?key=secret")
    assert list(runner.refusals.found) == ["data.train", "filtered_samples", "epoch_length"]
    refusal = runner.refusal()
    assert_contains(refusal, "the spec has", "other.tar", "select drops", "have 1000 samples")
    assert "secret" not in refusal


@pytest.mark.usefixtures("wds")
@pytest.mark.parametrize("split", ["training", "validation"])
def test_worker_init_that_sets_seeds_is_skipped_with_a_warning(project, split):
    code = f"""
import webdataset as wds
def start(index):
    torch.manual_seed(index)
    torch.set_num_threads(1)
def loader(urls, split):
    function = start if split == "{split}" else None
    data = wds.WebDataset(urls, shardshuffle=9)
    return torch.utils.data.DataLoader(data, None, worker_init_fn=function)
dataset = lambda: loader("data/train-{{0..3}}.tar", "training")
validation_dataset = lambda: loader("data/test-0.tar", "validation")"""
    warnings = warnings_of(load(project.tiny(code)))
    assert_contains(warnings, f"the {split} loader's worker_init_fn is not run")


@pytest.mark.usefixtures("wds")
def test_stage_that_is_not_run_must_be_accepted_by_name(project):
    runner = load(plain(project, ".slice(5)"), test_samples=0)
    assert_contains(runner.refusal(), "slice(5) is not run", r"python.accept = [\"slice\"]")


@pytest.mark.usefixtures("wds")
def test_test_files_without_a_pipeline_are_refused(project):
    with pytest.raises(ScriptError, match="data.test, but the script has no pipeline"):
        load(plain(project, ""))


def test_other_iterable_dataset_is_refused_with_the_way_to_decode(project):
    error = project.tiny(OWN_ITERATION, "def dataset(): return Endless()").error()
    assert_contains(error, "Endless", "python.decode = true", "decode(sample)")


def with_lightning(project, code="", **training):
    project.write("lightning_pipeline.py", code, "if __name__ == '__main__': main()")
    runpy.run_path("train.py")["write_shards"]()
    training = {"epochs": 3, "global_batch": 8, "data_shards": 1} | training
    return project.set(python={"main": True}, training={"short_last_batch": True} | training)


RESAMPLED = 'samples("data/train-{0..3}.tar", resampled=True).batched(8)'
SPLIT = 'samples("data/train-{0..3}.tar", nodesplitter=wds.split_by_node).shuffle(9).batched(8)'
# The code, and the keys that it implies.
LENGTHS = {
    "": {"epochs": 3, "global_batch": 8},
    f"training = lambda: {RESAMPLED}.with_epoch(5)": {
        "steps": 15,
        "evaluate_every_steps": 5,
        "drop_last": True,
    },
    f"training = lambda: wds.WebLoader({RESAMPLED}.with_epoch(5), None, num_workers=2)": {
        "steps": 30
    },
    f"training = lambda: {RESAMPLED}.with_length(4)": {"steps": 12},
    f"training = lambda: {RESAMPLED}\nOPTIONS['limit_train_batches'] = 7": {"steps": 21},
    f"training = lambda: {RESAMPLED}\nOPTIONS.update(max_steps=20, val_check_interval=4)": {
        "steps": 20,
        "evaluate_every_steps": 4,
    },
    f"training = lambda: {SPLIT}\nOPTIONS.update(devices=2, use_distributed_sampler=False)": {
        "epochs": 3,
        "global_batch": 16,
    },
    f"training = lambda: {RESAMPLED}.with_epoch(4)\nOPTIONS['accumulate_grad_batches'] = 2": {
        "steps": 6,
        "global_batch": 16,
    },
}


@pytest.mark.usefixtures("lightning", "wds")
@pytest.mark.parametrize("code", LENGTHS)
def test_lightning_job_has_the_epochs_of_its_pipeline(project, code):
    runner = load(with_lightning(project, code), test_samples=0)
    assert LENGTHS[code].items() <= needed().items()
    # Only the spec's keys may differ, since `load` does not choose them.
    assert all("." in name for name in runner.refusals.found)


@pytest.mark.usefixtures("lightning", "wds")
def test_epoch_keeps_its_samples_in_a_job_with_larger_batches(project):
    code = f"training = lambda: {RESAMPLED}.with_epoch(10)"
    with_lightning(project, code, global_batch=16, steps=15, evaluate_every_steps=1)
    runner = load(project, test_samples=0)
    runner.set_pass(3, [16])
    assert runner.script.steps_per_pass == 5


@pytest.mark.usefixtures("lightning", "wds")
def test_module_without_a_trainer_needs_steps_for_the_epochs_of_its_pipeline(project):
    with_lightning(project, f"training = lambda: {RESAMPLED}.with_epoch(5)")
    runner = load(project.set(python={"main": False}), test_samples=0)
    assert "epoch_length" in runner.refusals.found


@pytest.mark.usefixtures("lightning", "wds")
def test_module_without_a_trainer_takes_the_limit_of_an_endless_pipeline_from_the_spec(project):
    with_lightning(project, f"training = lambda: {RESAMPLED}")
    project.set(python={"main": False}, training={"steps": 6, "evaluate_every_steps": 3})
    assert "epoch_length" not in load(project, test_samples=0).refusals.found


@pytest.mark.usefixtures("lightning", "wds")
def test_endless_pipeline_needs_a_limit(project):
    with pytest.raises(ScriptError, match="never end.*with_epoch"):
        load(with_lightning(project, f"training = lambda: {RESAMPLED}"))


@pytest.mark.usefixtures("lightning", "wds")
def test_long_lightning_script_with_its_own_epochs_passes_the_check(project):
    code = f"training = lambda: wds.WebLoader({RESAMPLED}.with_epoch(4), None)"
    with_lightning(project, code, steps=12, evaluate_every_steps=4, drop_last=True)
    project.set(training={"global_batch": 8, "data_shards": 2})
    project.set(python={"accept": ["training.global_batch"]})
    del project.spec["training"]["epochs"]
    report = choose(project).validate()
    assert (report["metrics"], report.get("refusal")) == (["loss"], None)
    assert report["has_uncounted_validation"]
    assert "test" not in project.spec["data"]
    # `convoy new` used to write this key.
    report = project.set(data={"test": "data/test-0.tar"}).validate()
    assert (report["metrics"], report.get("refusal")) == (["loss"], None)


@pytest.mark.usefixtures("lightning", "wds")
def test_decode_replaces_the_iterable_dataset_of_a_trainer(project):
    code = f"""{OWN_ITERATION}
training = validation = lambda: torch.utils.data.DataLoader(Endless(), 8)
def decode(sample):
    return torch.ones(4), int(sample["cls"])"""
    runner = load(with_lightning(project, code))
    assert_contains(warnings_of(runner), "does not run the Endless")
    assert runner.script.decode_sample({"cls": b"1"}, 0, True)[1] == 1


TEXTS = """
def customize(options):
    import datasets
    def tokenize(batch):
        tokens = [[number % VOCABULARY] * 5 for number in batch["number"]]
        return {"input_ids": tokens, "labels": tokens}
    def load(name):
        files = f"data/{name}-*.parquet"
        rows = datasets.load_dataset(
            "parquet", data_files=files, split="train", streaming=True, columns=["number"]
        )
        return rows.map(tokenize, batched=True)
    options.update(kind=transformers.Trainer, callbacks=[], compute_metrics=None)
    options.update(train_dataset=load("train").shuffle(seed=0), eval_dataset=load("test"))
"""


@pytest.mark.usefixtures("transformers", "datasets")
def test_long_hugging_face_script_that_streams_passes_the_check(project):
    write_parquet()
    write_parquet("test", files=1)
    project.write("hugging_face_callbacks.py").insert_before("def main():", TEXTS)
    arguments = {"max_steps": 30, "gradient_accumulation_steps": 1, "per_device_eval_batch_size": 4}
    project.set(
        python={"main": True, "arguments": [json.dumps(arguments)]},
        training={"global_batch": 4, "data_shards": 2, "steps": 30, "evaluate_every_steps": 12},
    )
    del project.spec["training"]["epochs"]
    project.set(python={"accept": ["training.global_batch"]})
    report = choose(project).validate()
    assert not report.get("refusal"), report["refusal"]
    assert report["metrics"] == ["loss"]
    assert report["has_uncounted_validation"]
    assert "test" not in project.spec["data"]
