"""A newcomer's mistake gets a hint that leads to its fix, and a similar exception gets none."""

import subprocess
from pathlib import Path

import pytest
import torch
from convoy_worker.process.errors import classify
from support.projects import assert_contains
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss

LOGITS = torch.zeros(2, 3)
EXCEPTIONS = {
    ".long()": lambda: cross_entropy(LOGITS, torch.zeros(2)),
    "classes from 0": lambda: cross_entropy(LOGITS, torch.tensor([1, 3])),
    ".squeeze(1)": lambda: cross_entropy(LOGITS, torch.zeros(2, 1).long()),
    "embedding larger": lambda: nn.Embedding(2, 2)(torch.tensor([2])),
    "float64 data": lambda: nn.Linear(3, 1)(LOGITS.double()),
    "the float64": lambda: nn.Conv1d(2, 1, 1)(LOGITS.double()),
    "/ 255": lambda: nn.Conv1d(2, 1, 1)(LOGITS.byte()),
    ".detach()": lambda: mse_loss(LOGITS, LOGITS).backward(),
    "no None": lambda: torch.utils.data.default_collate([None]),
    "relative to": lambda: Path("no-such-file.csv").read_text(),
}
UNEXPLAINED = [
    lambda: torch.stack([LOGITS, LOGITS.T]),
    lambda: LOGITS.long() @ LOGITS.T,
    lambda: subprocess.run(["no-such-program"], check=True),
]
SCRIPTS = {
    "in collate(samples)": "dataset = lambda: [torch.zeros(n + 1) for n in range(80)]",
    "ToTensor()": "import PIL.Image\ndataset = lambda: [PIL.Image.new('L', (2, 2))] * 80",
    "move its code into `def model():`": "model = Network(0)",
    "of its `model` argument": "optimizer = lambda *_: torch.optim.SGD(model().parameters())",
    "list of length 3": "def loss(model, batch, progress):\n    x, y = batch",
    ".to(x.device)": "raise RuntimeError('Expected all tensors to be on the same device')",
    "under `if __name__": "torch.optim.SGD(model().parameters()).step()",
}
LIGHTNING_SCRIPT = """
import lightning, torch
class Net(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)
    def training_step(self, batch, index):
        return self.layer(batch).mean()
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters())
samples = list(torch.randn(80, 4))
def main():
    lightning.Trainer(max_epochs=4).fit(Net(), torch.utils.data.DataLoader(samples, 16))
"""
LIGHTNING_MISTAKES = {
    "No `configure_optimizers()` method": "del Net.configure_optimizers",
    "Net has no training_step()": "del Net.training_step",
    "a collate_fn that pads": "samples = [torch.zeros(n + 1) for n in range(80)]",
}
HUGGING_FACE_SCRIPT = """
import torch, transformers
config = transformers.BertConfig(
    vocab_size=20, hidden_size=8, num_hidden_layers=1, num_attention_heads=1, intermediate_size=8
)
samples = [dict(input_ids=torch.arange(6), target=n % 2) for n in range(64)]
arguments = transformers.TrainingArguments("data/out", report_to=[])
transformers.Trainer(transformers.{}(config), arguments, train_dataset=samples).train()
"""


def hints_for(fail):
    with pytest.raises((IndexError, OSError, RuntimeError, TypeError)) as raised:
        fail()
    return classify(raised.value).hints


@pytest.mark.parametrize("phrase", EXCEPTIONS)
def test_common_exception_gets_its_cure(phrase):
    assert_contains(" ".join(hints_for(EXCEPTIONS[phrase])) or "no hint", phrase)


def test_similar_exception_gets_no_hint():
    assert not any(map(hints_for, UNEXPLAINED))


@pytest.mark.parametrize("phrase", SCRIPTS)
def test_mistake_in_a_ported_script_gets_its_cure(project, phrase):
    assert_contains(project.tiny(SCRIPTS[phrase]).error(), phrase)


@pytest.mark.parametrize("name", ["model", "dataset", "loss", "optimizer"])
def test_function_that_returns_nothing_is_told_to_return(project, name):
    assert_contains(project.tiny(f"{name} = lambda *_: None").error(), "add a return statement")


def test_plain_training_loop_is_sent_to_the_porting_page(project):
    code = "import torch\nmodel = torch.nn.Linear(1, 1)\ntorch.optim.SGD(model.parameters()).step()"
    Path("train.py").write_text(code)
    error = project.error()
    assert_contains(error, "define model()", "port-a-ddp-script.md", "`convoy torchrun`")
    assert "__main__" not in error


@pytest.mark.parametrize("phrase", LIGHTNING_MISTAKES)
def test_long_mistake_in_a_lightning_script_gets_its_cure(lightning, project, phrase):
    Path("train.py").write_text(f"{LIGHTNING_SCRIPT}{LIGHTNING_MISTAKES[phrase]}\nmain()")
    assert_contains(project.set(python={"main": True}).error(), phrase)


def test_long_lightning_script_that_never_calls_main_is_told_so(lightning, project):
    Path("train.py").write_text(LIGHTNING_SCRIPT)
    assert_contains(project.error(), "has no data", "never called Trainer.fit()", "calling main()")


@pytest.mark.parametrize(
    ("model", "phrase"),
    [
        ("BertForSequenceClassification", "no `labels`, and these columns were dropped: target"),
        ("BertModel", "BertModel takes no labels"),
    ],
)
def test_long_hugging_face_model_without_a_loss_is_explained(transformers, project, model, phrase):
    Path("train.py").write_text(HUGGING_FACE_SCRIPT.format(model))
    project.set(python={"main": True}, training={"data_shards": 1})
    assert_contains(project.error(), phrase)
