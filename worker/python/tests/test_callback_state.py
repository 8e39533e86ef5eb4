"""Whatever callbacks change is restored on a new worker with the same bits, or is refused.

These tests use a small trainer of their own, which starts much faster than a library's.
"""

import importlib.util
import json
import sys
from pathlib import Path

import pytest
import torch
from convoy_worker.distributed.rank import Rank, World
from convoy_worker.frameworks.callback_state import load_rank_zero
from convoy_worker.process.errors import StateMismatch
from convoy_worker.process.job_code import Job
from convoy_worker.ranks.tracking.baseline import Baseline, Scope
from convoy_worker.ranks.tracking.decoding import ObjectDecoder
from convoy_worker.tensors.packing import unpack
from support.groups import Group, ScriptFailed, Worker
from support.projects import assert_contains

STEPS = 5
OTHER_RATE = {"parameters": {"learning_rate": 0.01}}
# Each callback changes its structure in the step with index 2, and affects later losses.
CALLBACKS = {}
CALLBACKS["averages"] = """
from torch.optim.swa_utils import AveragedModel, get_ema_multi_avg_fn
class Callback(Hook):
    def start(self, trainer):
        self.early = AveragedModel(trainer.model, use_buffers=True)
        self.in_place = {id(weight): weight.detach().clone() for weight in model.parameters()}
        self.replaced = {name: weight.detach().clone() for name, weight in model.named_parameters()}
        self.large = torch.zeros(1 << 15)
        self.late = None
    def after(self, trainer):
        self.early.update_parameters(trainer.model)
        self.large.data += trainer.loss.detach()
        for name, weight in model.named_parameters():
            self.in_place[id(weight)].data.lerp_(weight.data, 0.5)
            self.replaced[name] = (self.replaced[name] + weight.detach()) / 2
        if trainer.step == 2:
            self.late = AveragedModel(trainer.model, multi_avg_fn=get_ema_multi_avg_fn(0.5))
            self.aliases = list(self.late.module[0].state_dict().values())
            self.columns = trainer.batch[0][:, :2]
            self.view = model[0].weight.detach()
            self.in_place['more'] = torch.ones(2)
        tensors = [*self.early.parameters(), *self.in_place.values(), *self.replaced.values()]
        if self.late:
            self.late.update_parameters(trainer.model)
            tensors += [*self.late.parameters(), *self.aliases, self.view]
        trainer.factor = 1 + sum(tensor.mean().item() for tensor in [*tensors, self.large]) / 50
"""
CALLBACKS["probe"] = """
class Callback(Hook):
    def after(self, trainer):
        if trainer.step == 2:
            self.probe = nn.Linear(8, 4)
            self.adam = torch.optim.Adam(self.probe.parameters(), 0.1)
            self.decay = torch.optim.lr_scheduler.LambdaLR(self.adam, lambda step: 0.5**step)
        if trainer.step >= 2:
            loss = nn.functional.cross_entropy(self.probe(trainer.batch[0]), trainer.batch[1])
            loss.backward()
            self.adam.step()
            self.decay.step()
            trainer.factor = loss.item()
"""
CALLBACKS["values"] = """
import collections, dataclasses, enum, pathlib, random, numpy
Pair = collections.namedtuple('Pair', 'first second')
class Phase(enum.Enum):
    LATE = 1
Parts = enum.Flag('Parts', 'HEAD NECK BODY')
@dataclasses.dataclass(slots=True)
class Meter:
    total: float = 0.0
class Callback(Hook):
    def __init__(self):
        self.window = collections.deque(maxlen=2)
        self.counts = numpy.zeros(3)
        self.outputs = []
        self.meter = Meter()
        self.early = random.Random(0)
        self.temporary = 1
    def after(self, trainer):
        self.window.append(numpy.float32(trainer.loss.item()))
        self.counts[trainer.step % 3] += 1
        self.outputs.append({'loss': trainer.loss, 'labels': trainer.batch[1]})
        self.meter.total += self.early.random()
        total = sum(self.window) + self.counts[0] + self.outputs[0]['loss'].item()
        if trainer.step == 2:
            del self.temporary
            self.lists = collections.defaultdict(list)
            self.alias = self.lists['first']
            self.kinds = [Pair(Phase.LATE, pathlib.Path('a')), {1, 'a'}, torch.Size([2]), Meter()]
            self.kinds += [torch.float16, range(3), collections.deque([1], 1), torch.relu]
            self.parts = Parts.HEAD | Parts.BODY
            self.generators = [random.Random(1), numpy.random.default_rng(1)]
            self.generators.append(numpy.random.RandomState(1))
            self.torch = torch.Generator().manual_seed(1)
            self.by_module = {model[1]: numpy.arange(4.0)}
            self.group = trainer.sgd.param_groups[0]
        if trainer.step >= 2:
            assert not hasattr(self, 'temporary') and self.kinds[0].first is Phase.LATE
            assert self.group is trainer.sgd.param_groups[0]
            self.alias.append(1)
            self.by_module[model[1]] *= 0.5
            total += len(self.lists['first']) + len(self.lists[trainer.step])
            total += sum(generator.random() for generator in self.generators)
            total += torch.rand((), generator=self.torch).item()
        trainer.factor = float(1 + (total + self.meter.total) / 50)
"""
CALLBACKS["unfreezing"] = """
model[0] = nn.Sequential(nn.Linear(8, 4096), nn.Linear(4096, 8)).requires_grad_(False)
def optimized(model):
    return model[1:].parameters()
class Callback(Hook):
    def before(self, trainer):
        if trainer.step == 2:
            model[0].requires_grad_(True)
            trainer.sgd.add_param_group({'params': model[0].parameters(), 'lr': 0.01})
            trainer.schedulers[0].base_lrs.append(0.01)
            trainer.schedulers[0].lr_lambdas.append(lambda step: 1 / step)
            model[1].track_running_stats = False
"""
CALLBACKS["pruning"] = """
from torch.nn.utils import prune
model[0] = nn.Sequential(nn.Linear(8, 4096).requires_grad_(False), nn.Linear(4096, 8))
class Callback(Hook):
    def before(self, trainer):
        if trainer.step in (1, 2):
            for layer in (*model[0], model[3]):
                prune.l1_unstructured(layer, 'weight', 0.2)
        if trainer.step == 3:
            prune.remove(model[3], 'weight')
"""
CALLBACKS["settings"] = """
from torch.optim.swa_utils import SWALR
class Callback(Hook):
    def before(self, trainer):
        if trainer.step == 2:
            model[2].p = 0.3
            model[1].momentum = None
            model[0].weight.factor = torch.tensor([0.5, 0.5])
            model[1].running_mean = torch.zeros(8)
            trainer.schedulers[0] = SWALR(trainer.sgd, 0.01, anneal_epochs=3)
            self.handle = model[0].register_forward_hook(lambda _, inputs, output: output * 2)
        if trainer.step == 3:
            self.handle.remove()
            trainer.factor = model[0].weight.factor[0]
"""
CALLBACKS["shared memory"] = """
class Callback(Hook):
    def start(self, trainer):
        self.initial = copy.deepcopy(model[3])
        self.live = model[0].state_dict()
    def after(self, trainer):
        if trainer.step == 2:
            model[3].weight.data = self.initial.weight.data
            model[0].weight.data = model[0].weight.data.clone()
        trainer.factor = 1 + (self.initial.weight.sum() + self.live['weight'].sum()).item() / 9
"""
CALLBACKS["variables"] = """
import threading, weakref
model[0] = nn.utils.weight_norm(model[0])
model[3] = nn.utils.spectral_norm(model[3])
model[3].bias.register_hook(lambda gradient: gradient * 0)
model[3].bias.is_special = True
initial_bias = model[3].bias.sum().item()
history = []
calls = 0
def build(network):
    count = 0
    def counter(default=network):
        nonlocal count
        count += 1
        return count, network, default
    class Local(Hook):
        losses = []
        def __init__(self):
            self.counter = counter
            self.weak = [weakref.ref(network), weakref.proxy(network)]
            self.note = history.append
            self.lock = threading.Lock()
            self.file = open('data/log', 'a')
        def after(self, given):
            global calls
            calls += 1
            self.note(given.loss.item())
            self.losses.append(given.loss.item())
            print(calls, file=self.file)
            count, *models = self.counter()
            models += [model, network, self.weak[0](), trainer.model]
            assert all(other is given.model for other in models) and given is trainer
            assert self.weak[1][0] is given.model[0] and given.data is points
            assert count == calls == len(history) == len(self.losses) == given.step + 1
            assert model[3].bias.is_special and model[3].bias.sum().item() == initial_bias
    return Local
Callback = build(model)
"""
CALLBACKS["compiled layers"] = """
model[0].compile(backend='aot_eager')
def scaled_by(layer):
    return lambda _, inputs, output: output * (1 + layer.bias.detach().mean())
model[3].register_forward_hook(scaled_by(model[0]))
model[3] = torch.compile(model[3], backend='aot_eager')
nn.utils.parametrizations.weight_norm(model[1], dim=0).register_forward_hook(scaled_by(model[0]))
Callback = Hook
"""
CALLBACKS["own state_dict"] = """
import itertools
class Callback(Hook):
    def __init__(self):
        self.load_state_dict({'position': 0})
    def state_dict(self):
        return {'position': self.position}
    def load_state_dict(self, state):
        self.position = state['position']
        self.factors = itertools.count(self.position + 1)
    def after(self, trainer):
        self.position += 1
        trainer.factor = 1 / next(self.factors)
"""
CALLBACKS["ids"] = """
class Callback(Hook):
    def __init__(self):
        self.decayed = {id(model[0].weight)}
    def after(self, trainer):
        if trainer.step == 2:
            self.late = [id(model[3])]
        assert id(model[0].weight) in self.decayed
        assert trainer.step < 2 or self.late == [id(model[3])]
"""
CALLBACKS["set of layers"] = """
model[2] = nn.Sequential(*[nn.Dropout(0.0) for _ in range(9)])
model.scheduled = set(model[2])
class Callback(Hook):
    def before(self, trainer):
        model[2][trainer.step].p += 0.1
"""
CALLBACKS["slices"] = """
class Callback(Hook):
    def start(self, trainer):
        self.early = torch.zeros(6)
    def after(self, trainer):
        if trainer.step == 2:
            late = torch.zeros(2, 3)
            self.first = [self.early[2:], model[0].weight.detach()[1], late[1:, 1], late[0]]
            self.late = late
        if trainer.step >= 2:
            self.early += 1
            self.late += 1
            trainer.factor = 1 + sum(part.sum().item() for part in self.first) / 50
"""
CALLBACKS["scaler"] = """
class Callback(Hook):
    def __init__(self):
        self.scaler = object.__new__(torch.cuda.amp.GradScaler)
        torch.amp.GradScaler.__init__(self.scaler, 'cpu', init_scale=1.0)
    def after(self, trainer):
        self.scaler.scale(trainer.loss)
        self.scaler.update(self.scaler.get_scale() + 1)
        assert self.scaler.get_scale() == trainer.step + 2
"""
METRICS = """
import torchmetrics
class Callback(Hook):
    def __init__(self):
        self.metrics = [torchmetrics.MeanMetric(), torchmetrics.CatMetric()]
    def after(self, trainer):
        if trainer.step == 2:
            self.metrics.append(torchmetrics.MaxMetric())
        for metric in self.metrics:
            metric.update(trainer.loss.detach())
        trainer.factor = sum(metric.compute().mean().item() for metric in self.metrics) / 4
"""
TIMER = """
import datetime, time
class Callback(Hook):
    def start(self, trainer):
        self.start_time = time.time()
        self.durations = []
    def before(self, trainer):
        self.step_time = datetime.datetime.now()
    def after(self, trainer):
        self.durations.append(datetime.datetime.now() - self.step_time)
        self.total = torch.tensor(time.time() - self.start_time, dtype=torch.float64)
"""
ADDED_GROUP = """
def setup(device):
    model = DistributedDataParallel(nn.Sequential(nn.Linear(8, 8), nn.Linear(8, 4)))
    model.module[0].requires_grad_(False)
    sgd = torch.optim.SGD(model.module[1].parameters(), 0.2, momentum=0.5)
    decay = torch.optim.lr_scheduler.ExponentialLR(sgd, 0.9)
    return {'model': model, 'sgd': sgd, 'decay': decay, 'seen': 0}
def factor(state, batch, progress):
    if progress.step == 2:
        layer = state['model'].module[0].requires_grad_(True)
        state['sgd'].add_param_group({'params': layer.parameters(), 'lr': 0.1})
    return 1.0
"""
# The code of `before`, by a phrase of its refusal.
REFUSED = {
    "list_iterator into Callback.batches": "self.batches = iter([1])",
    "a step changes Callback.factors": "next(self.factors)",
    "changes the class of model.0": (
        "nn.utils.parametrize.register_parametrization(model[0], 'weight', nn.Tanh())"
    ),
    "a step changes Callback.meters": "next(iter(self.meters)).total = 1",
    "a hook of a parameter": "model[0].bias.register_hook(lambda gradient: gradient)",
    "a parameter that the model did not have": (
        "trainer.sgd.param_groups[0]['params'].append(nn.Parameter(torch.ones(1)))"
    ),
}


def write(project, *code):
    project.write("hooks.py", *code, "CALLBACKS.append(Callback)")
    return project.set(python={"form": "step"}, training={"data_shards": 2})


def with_before(code):
    return f"""
class Callback(Hook):
    def __init__(self):
        self.factors = (index for index in range(9))
        self.meters = {{Hook(), Hook()}}
    def before(self, trainer):
        {code}"""


def assert_new_workers_change_nothing(project):
    """Before each step, a kill rolls one worker back, and a new worker replaces the other."""
    group = Group(project, workers=2).train(1)
    for _ in range(STEPS - 1):
        group.step(kill_at=group.reductions - 1)
        if len(group.workers) == 1:
            group.add_worker()
            group.workers.reverse()
            group.step()
    assert group.digest() == Group(project).train(group.steps).digest()
    assert group.findings() == ""


@pytest.mark.parametrize("name", CALLBACKS)
def test_long_callback_continues_on_new_workers_with_the_same_bits(project, name):
    assert_new_workers_change_nothing(write(project, CALLBACKS[name]))


@pytest.mark.skipif(not importlib.util.find_spec("torchmetrics"), reason="needs torchmetrics")
def test_long_metrics_of_a_callback_continue_on_new_workers(project, lightning):
    assert_new_workers_change_nothing(write(project, METRICS))


@pytest.mark.parametrize("name", ["unfreezing", "pruning", "settings", "probe", "shared memory"])
def test_long_rank_returns_to_a_state_before_the_change(project, name):
    group = Group(write(project, CALLBACKS[name])).train(1)
    early = group.workers[0].call("save")
    expected = group.train(3).digest()
    group.workers[0].call("load", early)
    group.steps = 1
    assert group.train(3).digest() == expected


@pytest.mark.parametrize("phrase", REFUSED)
def test_change_that_cannot_be_saved_is_refused_with_its_place(project, phrase):
    with pytest.raises(ScriptFailed, match=phrase):
        Group(write(project, with_before(REFUSED[phrase]))).train(1)


def test_long_check_accepts_callbacks_that_keep_times(project):
    assert (
        write(project, CALLBACKS["variables"], "CALLBACKS.append(Callback)", TIMER).findings() == ""
    )


def test_long_check_ignores_the_locks_of_a_metric_of_evaluate(project):
    metric = "accuracy = type('Metric', (), {'__module__': 'evaluate.module', 'locks': 0})()"
    assert write(project, metric, with_before("accuracy.locks += 1")).findings() == ""


def test_long_check_finds_a_log_that_a_new_rank_would_lack(project):
    code = "self.file = self.file if trainer.step else open('data/log', 'a')"
    assert_contains(write(project, with_before(code)).error(), "no attribute 'file'")


def test_hook_that_changes_the_dataset_is_refused(project):
    code = "points.scale += 1; points.kept = [1]; points.transform = abs; fill_cache()"
    data = """
points.kept = [0]
points.transform = points.cache = None
def fill_cache():
    points.cache = points.cache or {0: 1}"""
    write(project, data, with_before(code))
    refusal = json.dumps(project.validate()["refusal"])
    assert_contains(refusal, "Points.scale", "Points.kept", "Points.transform", "changed_data")
    assert "Points.cache" not in refusal


def test_accepted_change_of_the_dataset_stays_within_its_rank_and_step(project):
    code = """
class Callback(Hook):
    def before(self, trainer):
        points.scale += 1
    def after(self, trainer):
        assert points.scale == 2"""
    write(project, code).set(python={"accept": ["changed_data"]})
    assert Group(project).train(2).digest() == Group(project, workers=2).train(2).digest()


def write_package(tmp_path_factory):
    """Returns code that installs `late_package`, outside the job's folder."""
    folder = tmp_path_factory.mktemp("packages")
    (folder / "late_package.py").write_text("class Meter: pass")
    return f"import sys; sys.path.append({str(folder)!r})"


def test_long_new_worker_imports_a_package_that_only_a_hook_imports(project, tmp_path_factory):
    code = "import late_package; self.meter = late_package.Meter()"
    assert_new_workers_change_nothing(
        write(project, write_package(tmp_path_factory), with_before(code))
    )


def test_object_of_a_package_that_a_state_may_not_name_is_refused(project, tmp_path_factory):
    code = "self.meter = __import__('late_package').Meter()"
    with pytest.raises(ScriptFailed, match="Meter into Callback.meter"):
        Group(write(project, write_package(tmp_path_factory), with_before(code))).train(1)


@pytest.mark.parametrize(
    "encoded",
    [
        ["named", "unrelated", "Meter"],
        ["named", "pytest", "main"],
        ["named", "argparse", "FileType"],
        ["dtype", "load"],
        ["closure", "torch.nn.init", "<module>", 0, [], None],
        ["composite", ["named", "builtins", "sum"], [1, 2]],
        ["enum", ["named", "builtins", "abs"], 1],
    ],
    ids=str,
)
def test_state_imports_no_other_package_and_calls_no_function(tmp_path, monkeypatch, encoded):
    (tmp_path / "unrelated.py").write_text("class Meter: pass")
    monkeypatch.syspath_prepend(tmp_path)
    baseline = Baseline(Scope({}, {}, {}, frozenset()), [])
    with pytest.raises(StateMismatch):
        ObjectDecoder(baseline, {}, {}, torch.device("cpu")).decode(encoded)
    assert "unrelated" not in sys.modules


def test_long_own_step_may_add_a_parameter_group(project):
    assert_new_workers_change_nothing(project.linear(ADDED_GROUP))


def test_added_group_of_an_optimizer_with_separate_inner_groups_is_refused(project):
    code = """
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    state['sgd'].inner = torch.optim.SGD(state['model'].module[1].parameters(), 0.1)
    return state"""
    with pytest.raises(ScriptFailed, match="does not share them with its inner optimizers"):
        Group(project.linear(ADDED_GROUP, code)).train(3)


def fork_of(project, monkeypatch, **changes):
    def load_as_fork(worker, packed):
        worker.runner.load_state(unpack(torch.from_numpy(packed)), True)

    monkeypatch.setattr(Worker, "load", load_as_fork)
    packed = Group(project).train(3).workers[0].call("save")
    fork = Group(project.set(**changes))
    fork.workers[0].call("load", packed)
    fork.steps = 3
    return fork


def test_fork_with_new_settings_continues_the_callbacks(project, monkeypatch):
    # The callback asserts that its counters fit the step.
    fork_of(write(project, CALLBACKS["variables"]), monkeypatch, python=OTHER_RATE).train(1)


@pytest.mark.parametrize("name", ["unfreezing", "settings"])
def test_fork_with_new_settings_is_refused_after_a_new_group_or_scheduler(
    project, monkeypatch, name
):
    with pytest.raises(ScriptFailed, match="fork from a checkpoint before that"):
        fork_of(write(project, CALLBACKS[name]), monkeypatch, python=OTHER_RATE)


@pytest.mark.parametrize("name", ["unfreezing", "settings"])
def test_longer_fork_continues_after_a_new_group_or_scheduler(project, monkeypatch, name):
    fork = fork_of(write(project, CALLBACKS[name]), monkeypatch, training={"epochs": 9})
    assert fork.train(2).digest() == Group(project).train(5).digest()


def test_object_that_fails_to_copy_itself_is_named_and_the_script_is_not_blamed(project):
    code = """
class Callback(Hook):
    def __deepcopy__(self, memo):
        raise RuntimeError('never')"""
    with pytest.raises(ScriptFailed, match=r"^Convoy can't copy trainer.callbacks\[0\]"):
        Group(write(project, code))


def test_reference_that_keeps_the_original_model_is_refused(project):
    code = """
class Shallow:
    def __deepcopy__(self, memo):
        return copy.copy(self)
class Callback(Hook):
    def __init__(self):
        self.box = Shallow()
        self.box.network = model"""
    with pytest.raises(ScriptFailed, match="Callback.box.network still refers to the original"):
        Group(write(project, code))


@pytest.mark.skipif(not importlib.util.find_spec("omegaconf"), reason="needs omegaconf")
def test_configuration_of_hydra_refers_to_the_copies(project):
    code = """
from omegaconf import OmegaConf
class Callback(Hook):
    def __init__(self):
        values = {'all': [model], 'rate': 2, 'same': '${rate}'}
        self.config = OmegaConf.create(values, flags={'allow_objects': True})
    def before(self, trainer):
        self.config.rate += 1
        assert self.config.all[0] is trainer.model and self.config.same == 3 + trainer.step"""
    group = Group(write(project, code)).train(1)
    group.add_worker()
    group.train(1)


def test_loader_that_reads_the_rank_during_the_import_gets_no_warning(project):
    write(project, "next(iter(torch.utils.data.DataLoader(points)))", "Callback = Hook")
    assert Group(project).findings() == ""


def test_checkpoint_keeps_the_names_of_the_model_and_loads_without_ranks(project):
    code = (CALLBACKS["probe"], "CALLBACKS.append(Callback)", CALLBACKS["variables"])
    packed = Group(write(project, *code)).train(4).workers[0].call("save")
    tensors = unpack(torch.from_numpy(packed))
    Job.script = Path("train.py").absolute()
    Rank.world = World(1, torch.device("cpu"), True, Job.script, print)
    Rank.current = Rank(0, [])
    script = import_script()
    names = {name.removeprefix("model.") for name in tensors if name.startswith("model.")}
    assert names == set(script.model.state_dict())
    load_rank_zero(script.state_of(script.copier().use_originals()["trainer"]), tensors)
    assert script.calls == len(script.history) == 4
    assert script.trainer.callbacks[0].decay.last_epoch == 2
    assert script.model[3].weight_orig.equal(tensors["model.3.weight_orig"])


def import_script():
    sys.path.insert(0, str(Path.cwd()))
    return importlib.import_module("train")
