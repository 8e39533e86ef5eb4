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
# The structure changes in the steps 2 and 3.
HUGGING_FACE = """
import time
from torch.nn.utils import prune
transformers.set_seed(0)
config = transformers.LlamaConfig(
    vocab_size=VOCABULARY, hidden_size=8, intermediate_size=8, num_hidden_layers=1,
    num_attention_heads=2, use_cache=False,
)
student = transformers.LlamaForCausalLM(config)
class Distilling(OrderedTrainer):
    teacher = None
    def compute_loss(self, model, inputs, return_outputs=False, **_):
        outputs = model(**inputs, output_hidden_states=self.teacher is not None)
        loss = outputs.loss
        if self.teacher is not None:
            loss = loss + (outputs.logits - self.teacher(**inputs).logits.detach()).square().mean()
        return (loss, outputs[:2]) if return_outputs else loss
class Restructuring(transformers.TrainerCallback):
    def on_step_begin(self, args, state, control, optimizer, lr_scheduler, **_):
        self.start = time.time()
        if state.global_step == 2:
            trainer.teacher = copy.deepcopy(student)
            student.gradient_checkpointing_enable({'use_reentrant': False})
        if state.global_step == 3:
            prune.l1_unstructured(student.model.layers[0].mlp.up_proj, 'weight', 0.5)
            optimizer.add_param_group({'params': student.lm_head.parameters()})
            lr_scheduler.base_lrs.append(0.01)
            lr_scheduler.lr_lambdas.append(lr_scheduler.lr_lambdas[0])
    def on_step_end(self, args, state, control, **_):
        trainer.log({'seconds': time.time() - self.start})
optimizer = torch.optim.AdamW(student.model.parameters(), 0.05)
arguments = transformers.TrainingArguments(
    'data/out', per_device_train_batch_size=8, num_train_epochs=3, eval_strategy='epoch',
    save_strategy='epoch', load_best_model_at_end=True, report_to='none', disable_tqdm=True,
)
trainer = Distilling(
    student, arguments, train_dataset=texts(24), eval_dataset=texts(7),
    optimizers=(optimizer, None),
    callbacks=[Restructuring(), transformers.EarlyStoppingCallback(9)],
)
trainer.train()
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


def assert_nothing_is_unsaved(project):
    warnings = project.validate()["warnings"]
    codes = {warning["code"] for warning in warnings}
    assert codes.isdisjoint({"unsaved-state", "nondeterministic"}), warnings


def write_hugging_face(project):
    project.write("hugging_face_callbacks.py").insert_before("def main():", HUGGING_FACE)
    training = {"epochs": 3, "global_batch": 8, "data_shards": 2}
    return project.set(python={"main": True, "form": "step"}, training=training)


def write_lightning(project):
    training = {"epochs": 4, "global_batch": 4, "data_shards": 2}
    project.write("lightning_trainer.py", LIGHTNING)
    return project.set(python={"main": True, "form": "step"}, training=training)


def test_long_kills_around_changes_of_a_lightning_module_change_nothing(project, lightning):
    assert_kills_keep_the_weights(write_lightning(project), [4, 5, 6, 9, 11, 15, 17])


def test_long_check_finds_no_unsaved_state_in_a_lightning_trainer(project, lightning):
    assert_nothing_is_unsaved(write_lightning(project))


def test_long_kills_around_changes_of_a_hugging_face_model_change_nothing(project, transformers):
    assert_kills_keep_the_weights(write_hugging_face(project), [2, 3, 4, 6])


def test_long_check_finds_no_unsaved_state_in_a_hugging_face_trainer(project, transformers):
    assert_nothing_is_unsaved(write_hugging_face(project))
