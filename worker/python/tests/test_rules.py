"""A script without ranks is refused if it breaks the contract or keeps hidden state."""

from pathlib import Path

import pytest
import torch
from support.projects import assert_contains

# Lets a case scale the loss of the tiny script, by defining `factor`.
SCALED_LOSS = """
plain_loss, Network.gain, Network.calls = loss, 1.0, 0
def factor(model, progress):
    return model.gain
def loss(model, batch, progress):
    return plain_loss(model, batch, progress) * factor(model, progress)
"""

HIDDEN_STATE = {
    "counter": (
        """
def factor(model, progress):
    model.calls += 1
    return model.calls""",
        ["same micro-batch twice", "model.calls"],
    ),
    "global in after_step": (
        """
updates = 0
def after_step(model, progress):
    global updates
    updates += 1
    model.rare.mul_(1 - 0.1 / updates)""",
        ["the weights", "train.updates", "get_extra_state"],
    ),
    "dataset with a position": (
        """
plain_sample, Points.loaded = Points.__getitem__, 0
def next_sample(self, index):
    self.loaded += 1
    return plain_sample(self, self.loaded % len(self))
Points.__getitem__ = next_sample""",
        ["the training samples differ", "dataset.loaded"],
    ),
    "set_epoch that can't go back": (
        """
def set_epoch(self, epoch):
    if epoch == 3:
        self.noise = 0
Points.set_epoch = set_epoch
dataset = lambda: torch.utils.data.Subset(Points(80, 0.1), range(70))""",
        ["set_epoch(0) is called", "dataset.dataset.noise"],
    ),
    "sample that each epoch changes": (
        """
def erased(self, index):
    self.points[index][self.epoch] = 0
    return self.points[index], 0, index
Points.__getitem__, Points.epoch = erased, 0
Points.set_epoch = lambda self, epoch: setattr(self, 'epoch', epoch)""",
        ["set_epoch(0) is called", "dataset.points"],
    ),
    "unseeded generator": (
        "factor = lambda model, progress: random.Random().random()",
        ["same micro-batch twice", "draw random numbers"],
    ),
    "weight that loss changes": (
        """
def factor(model, progress):
    model.rare.data *= 0.5
    return 1""",
        ["loss() changes model.rare", "after_step()"],
    ),
}

BREACHES = {
    "del optimizer": "must define optimizer(model, steps)",
    "model = torch.nn.Linear(1, 1)": "`model` is a variable of type Linear, not a function",
    "import argparse; argparse.ArgumentParser().error('no data')": "or set python.arguments",
    "dataset = lambda: torch.utils.data.ChainDataset([])": "__getitem__ and __len__",
    "optimizer = lambda model, steps: torch.optim.LBFGS(model.parameters())": "needs a closure",
    "model = lambda: (m := Network(0)).register_buffer('edges', torch.eye(2).to_sparse()) or m": (
        "model.edges is sparse"
    ),
    "factor = lambda *_: torch.ones(2)": "a scalar tensor",
    "evaluate = lambda model, batch: {'accuracy': 93}": "from 0 to 1",
    "torch.optim.SGD(model().parameters()).step()": "trains while it is imported",
}

# Other tests have SGD, AdamW and NAdam. Older versions of torch lack Muon.
OPTIMIZERS = "ASGD Adadelta Adafactor Adagrad Adam Adamax Muon RAdam RMSprop Rprop SparseAdam"


@pytest.mark.parametrize("case", HIDDEN_STATE)
def test_hidden_state_is_refused_with_its_name(project, case):
    code, phrases = HIDDEN_STATE[case]
    assert_contains(project.tiny(SCALED_LOSS, code).error(), *phrases)


@pytest.mark.parametrize("code", BREACHES, ids=BREACHES.get)
def test_breach_of_the_contract_is_refused_with_a_cure(project, code):
    assert_contains(project.tiny(SCALED_LOSS, code).error(), BREACHES[code])


@pytest.mark.parametrize(
    "name", [name for name in OPTIMIZERS.split() if hasattr(torch.optim, name)]
)
def test_long_every_optimizer_of_torch_continues_in_a_fresh_process(project, name):
    code = f"""
def optimizer(model, steps):
    return torch.optim.{name}([p for p in model.parameters() if p.dim() == 2], lr=0.01)"""
    assert project.tiny(code).validate()["trained_values"] == 96


@pytest.mark.parametrize(
    ("start", "update", "is_named"),
    [
        ("1e10", ".fill_(0.37)", True),
        ("torch.inf", "[0].fill_(0.37)", True),
        ("torch.inf", ".fill_(0.37)", False),
        ("1e10", ".mul_(0.5)", False),
    ],
    ids=["large", "partly infinite", "infinite", "stays large"],
)
def test_buffer_whose_mean_would_be_wrong_is_refused(project, start, update, is_named):
    code = f"""
def model():
    network = Network(0.2)
    network.register_buffer('lowest', torch.full([2], {start}))
    return network
def factor(model, progress):
    model.lowest{update}
    return 1"""
    refusal = project.tiny(SCALED_LOSS, code).refusal()
    assert ("model.lowest starts" in refusal) == is_named


@pytest.mark.skipif(not hasattr(torch.jit, "script"), reason="this torch has no TorchScript")
def test_torchscript_may_be_part_of_the_loss_and_of_the_model(project):
    code = """
@torch.jit.script
def mixture(values):
    share = values.sigmoid()
    return (share * values.cos() + (1 - share) * values.tanh()).pow(2).sum()
def factor(model, progress):
    return mixture(model.layers[0].weight)
def model():
    network = Network(0.2)
    network.layers[1] = torch.jit.script(network.layers[1])
    return network"""
    assert project.tiny(SCALED_LOSS, code).findings() == ""


def test_released_script_may_use_the_names_of_the_newer_functions(project):
    code = """
def setup(): raise AssertionError
def step(state, batch, progress): raise AssertionError
def sampler(dataset): raise AssertionError"""
    assert project.tiny(code).validate()["train_samples"] == 80


def test_report_that_changes_a_weight_is_refused(project):
    project.tiny("def report(model, progress):\n    model.rare.mul_(2)")
    assert project.validate(["python.report"])["needed_keys"] == {"python.report": "true"}
    assert_contains(project.set(python={"report": True}).error(), "report() changes model.rare")


OPTIONS = "import argparse\noptions = argparse.Namespace"


@pytest.mark.parametrize(
    ("code", "epochs"),
    [
        ("NUM_EPOCHS = 7", 7),
        (f"{OPTIONS}(epochs=7, warmup_epochs=2, max_steps=-1)", 7),
        ("dataset = lambda epochs=7: Points(80, 0.1)", 7),
        ("", None),
        (f"EPOCHS = 90\n{OPTIONS}(epochs=7)", None),
        (f"EPOCHS = 90\n{OPTIONS}(num_train_epochs=0.5)", None),
        (f"{OPTIONS}(epochs=7, max_train_steps=20)", None),
    ],
    ids=["global", "option", "default", "none", "two values", "fraction", "limit of steps"],
)
def test_epochs_are_taken_from_a_script_only_if_it_leaves_no_doubt(project, code, epochs):
    assert project.tiny(code).choose("training.epochs").get("training.epochs") == epochs


PLATEAU = """
def optimizer(model, steps):
    sgd = torch.optim.SGD(model.parameters(), lr=0.1)
    return sgd, torch.optim.lr_scheduler.ReduceLROnPlateau(sgd, patience=PATIENCE)"""


@pytest.mark.parametrize(
    ("code", "patience"),
    [
        ("PATIENCE = 3\ndef old_loop(stale): return stale >= PATIENCE", 3),
        (f"{OPTIONS}(early_stopping_patience=3)", 3),
        (f"PATIENCE = 3{PLATEAU}", None),
        (f"PATIENCE, EARLY_STOP_PATIENCE = 3, 7{PLATEAU}", 7),
    ],
    ids=["global", "option", "of a scheduler", "beside that of a scheduler"],
)
def test_patience_of_the_replaced_loop_is_taken_from_a_script(project, code, patience):
    assert project.tiny(code).choose("training.patience").get("training.patience") == patience


@pytest.mark.parametrize(
    ("code", "parameters", "batch"),
    [
        ("BATCH_SIZE = 20", {}, 80),
        ("BATCH_SIZE, GLOBAL_BATCH = 10, 20", {}, 20),
        ("dataset = lambda batch_size=20: Points(80, 0.1)", {"batch_size": 30}, 120),
        (f"{OPTIONS}(train_batch_size=20, eval_batch_size=50)", {}, 80),
        (f"BATCH_SIZE = 20\n{OPTIONS}(batch_size=10)", {}, None),
        (f"{OPTIONS}(batch_size=10, gradient_accumulation_steps=2)", {}, None),
    ],
    ids=["global", "global batch", "parameter", "option", "two values", "accumulation"],
)
def test_batch_size_that_a_script_states_is_that_of_each_data_shard(
    project, code, parameters, batch
):
    project.tiny(code).set(python={"parameters": parameters})
    assert project.validate()["stated_batch"] == batch


def test_every_collective_of_the_installed_torch_is_refused(project):
    code = """
plain_loss = loss
def loss(model, batch, progress):
    dist = torch.distributed
    gather = getattr(dist, 'all_gather_single', dist.all_gather_into_tensor)
    gather(torch.ones(1), torch.ones(1))
    return plain_loss(model, batch, progress)"""
    assert_contains(project.tiny(code).refusal(), "() in train.py:", "sees only one of the 4")


def test_long_collective_in_compiled_code_is_refused_and_breaks_no_graph(project):
    code = """
plain_loss = loss
@torch.compile(backend='eager', fullgraph=True)
def total(value):
    torch.distributed.all_reduce(value)
    return value / torch.distributed.get_world_size()
def loss(model, batch, progress):
    return plain_loss(model, batch, progress) * total(torch.ones(()))"""
    assert_contains(project.tiny(code).refusal(), "all_reduce() in train.py:")


def test_long_culprit_is_named_in_a_module_whose_name_begins_with_dataset(project):
    Path("dataset_tools.py").write_text("counter = 0")
    code = """
import dataset_tools
plain_loss = loss
def loss(model, batch, progress):
    dataset_tools.counter += 1
    return plain_loss(model, batch, progress) * dataset_tools.counter"""
    assert_contains(project.tiny(code).error(), "not saved with the job's state: dataset_tools")


@pytest.mark.parametrize(
    ("loss", "is_refused"),
    [
        ("cross_entropy(scores, labels, reduction='sum') + scores.mean()", True),
        ("cross_entropy(scores, labels, reduction='none').sum()", True),
        ("cross_entropy(scores, labels, reduction='sum') * 4", False),
        ("cross_entropy(scores, labels) + model.weight.square().sum()", False),
    ],
)
def test_loss_that_sums_over_samples_is_refused(project, loss, is_refused):
    code = f"""
import torch
from torch.nn.functional import cross_entropy
model = lambda: torch.nn.Linear(2, 4)
dataset = lambda: torch.utils.data.TensorDataset(torch.ones(32, 2), torch.zeros(32).long())
optimizer = lambda model, steps: torch.optim.SGD(model.parameters(), 0.1)
def loss(model, batch, progress):
    scores, labels = model(batch[0]), batch[1]
    return {loss}"""
    Path("train.py").write_text(code)
    report = project.validate()
    assert ("summed_loss" in report.get("names_to_accept", [])) == is_refused


@pytest.mark.parametrize(("code", "seed"), [("torch.manual_seed(7)", 7), ("", None)])
def test_seed_that_a_script_sets_at_its_import_becomes_that_of_the_job(project, code, seed):
    assert project.tiny(code).choose("training.seed").get("training.seed") == seed
