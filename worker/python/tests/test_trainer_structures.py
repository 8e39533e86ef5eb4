"""The libraries' Trainers survive kills around each change of their structure, and pass the checks
without false warnings.
"""

import torch
from convoy_worker.tensors.packing import digest, unpack
from support.groups import Group

# The structure changes in the steps 4, 5 and 9.
LIGHTNING = """
import copy, time
from torchmetrics import classification
class Busy(Module):
    def __init__(self, noise=0.1):
        super().__init__()
        self.save_hyperparameters()
        self.recurrent = nn.GRU(4, 4)
        self.dropout = nn.Dropout(0.0)
        self.mix = nn.Linear(6, 6)
        self.mix.compile(backend='eager')
        self.wrapped = torch.compile(nn.Linear(6, 6), backend='eager')
        self.scores = torchmetrics.MetricCollection(
            [classification.MulticlassPrecision(2), classification.MulticlassRecall(2)]
        )
        self.outputs = []
    def forward(self, inputs):
        features = self.backbone(self.recurrent(inputs)[0] * (1 + self.hparams.noise))
        return self.head(self.dropout(self.wrapped(self.mix(features))))
    def training_step(self, batch, index):
        loss = super().training_step(batch, index)
        self.outputs.append({'loss': loss})
        self.log_dict(self.scores(self(batch[0]), batch[1]), sync_dist=True)
        return loss * (1 + self.outputs[0]['loss'].item()) + shadow[0].sum().item() * loss / 9
    def validation_step(self, batch, index):
        super().validation_step(batch, index)
        self.log_dict(self.scores(self(batch[0]), batch[1]), sync_dist=True)
    def on_train_epoch_end(self):
        self.outputs.clear()
        self.dropout.p += 0.1
        self.hparams.noise /= 2
class Timing(pl.Callback):
    def on_train_epoch_start(self, trainer, module):
        self.start = time.time()
    def on_train_epoch_end(self, trainer, module):
        self.log('seconds', time.time() - self.start)
def follow(*_):
    shadow[0].lerp_(model.head.weight.detach(), 0.5)
torch.manual_seed(0)
model = Busy()
shadow = [model.head.weight.detach().clone()]
OPTIONS['callbacks'] += [
    callbacks.BackboneFinetuning(1),
    callbacks.ModelPruning('l1_unstructured', [(model.head, 'bias')], amount=0.3),
    callbacks.StochasticWeightAveraging(0.01, 3),
    callbacks.LambdaCallback(on_train_batch_end=follow),
    Timing(),
]
BATCH = 2
trainer = pl.Trainer(**OPTIONS, devices=2)
trainer.fit(model)
"""


def weights_of(group):
    tensors = unpack(torch.from_numpy(group.workers[-1].call("save")))
    return {name: digest([value]) for name, value in tensors.items() if name.startswith("model.")}


def assert_kills_keep_the_weights(project, killed_steps):
    """Each of these steps is repeated by a worker that was rolled back and by a new one."""
    group = Group(project, workers=2)
    for step in killed_steps:
        group.train(step - group.steps).step(kill_at=3)
        group.add_worker()
        group.workers.reverse()
    group.train(2)
    assert weights_of(group) == weights_of(Group(project).train(group.steps))


def write_lightning(project):
    training = {"epochs": 4, "global_batch": 4, "data_shards": 2}
    project.write("lightning_trainer.py", LIGHTNING)
    return project.set(python={"main": True, "edition": 2, "form": "step"}, training=training)


def test_long_kills_around_changes_of_a_lightning_module_change_nothing(project, lightning):
    assert_kills_keep_the_weights(write_lightning(project), [4, 5, 6, 9, 11, 15, 17])


def test_long_check_finds_no_unsaved_state_in_a_lightning_trainer(project, lightning):
    codes = [warning["code"] for warning in write_lightning(project).validate()["warnings"]]
    assert not {"unsaved-state", "nondeterministic"}.intersection(codes), project.warnings()
