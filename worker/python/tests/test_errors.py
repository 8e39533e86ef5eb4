"""Whom the message of an exception blames, and what it shows first."""

import pytest
from convoy_worker.process.errors import EXCEPTION_MARKER, MAX_CAUSE_BYTES
from support.projects import assert_contains

BUG = "bug in Convoy"


def message_of(project):
    """The lines of the failed check's output, from its error on."""
    output = project.error()
    return output[output.index("error: ") :].splitlines()


def test_exception_in_convoys_own_code_is_called_a_bug(project):
    code = """
from convoy_worker.loss.replica import LossReplica
LossReplica.keeping_state = None"""
    message = "\n".join(message_of(project.tiny(code)))
    assert_contains(
        message,
        "internal error: Convoy raised TypeError",
        f"This is a {BUG}",
        "`convoy --version`",
        'File "<convoy_worker.loss.',
    )
    assert EXCEPTION_MARKER not in message


def test_exception_in_a_replaced_function_names_both_the_line_and_convoy(project):
    code = """
def step(state, batch, progress):
    torch.distributed.all_gather_into_tensor(torch.zeros(3), torch.zeros(2))"""
    summary, line, advice, *_ = message_of(project.linear(code))
    assert EXCEPTION_MARKER in summary
    assert_contains(line, "At train.py:", "in step: torch.distributed.all_gather_into_tensor(")
    assert_contains(advice, "check its arguments", BUG)


def test_line_of_the_script_comes_first_although_the_traceback_is_cut(project):
    code = """
def loss(model, batch, progress):
    layers = torch.nn.Linear(3, 1)
    for _ in range(30):
        layers = torch.nn.Sequential(layers)
    return layers(torch.zeros(2, 5))"""
    lines = message_of(project.tiny(code))
    assert EXCEPTION_MARKER in lines[0]
    assert_contains(lines[1], "At train.py:", "in loss: return layers(torch.zeros(2, 5))")
    message = "\n".join(lines)
    assert BUG not in message
    assert len(message) < MAX_CAUSE_BYTES + 100


def test_exception_that_the_script_raises_itself_gets_only_its_traceback(project):
    lines = message_of(project.tiny("def loss(model, batch, progress):\n    raise KeyError(7)"))
    assert lines[0].endswith(f"{EXCEPTION_MARKER}KeyError: 7")
    assert lines[1].startswith("Traceback")
    assert "convoy_worker" not in "\n".join(lines)


@pytest.mark.usefixtures("lightning")
@pytest.mark.parametrize(
    "mistake",
    [
        "Module.training_step = lambda self, batch, index, optimizer_index: None",
        "Module.training_step = lambda self, batch, index: self.trainer.no_such_attribute",
    ],
)
def test_long_mistake_of_the_script_is_no_bug_although_convoy_raises_it(project, mistake):
    output = project.write("lightning_hooks.py", mistake).error()
    assert EXCEPTION_MARKER in output
    assert BUG not in output


UNUSABLE_VALUES = {
    "While reading training sample": "def dataset():\n    return {f'id{n}': n for n in range(80)}",
    "as an int": """
class Halved(list):
    def __len__(self):
        return 40.5
def dataset():
    return Halved()""",
    "must be picklable": "def collate(samples):\n    return (sample for sample in samples)",
    "summarize() must return a dict": """
def metrics():
    return {}
def summarize(metrics):
    return 0.5""",
}


@pytest.mark.parametrize("phrase", UNUSABLE_VALUES)
def test_unusable_value_of_the_script_is_no_bug(project, phrase):
    output = project.tiny(UNUSABLE_VALUES[phrase]).error()
    assert_contains(output, phrase)
    assert BUG not in output


@pytest.mark.usefixtures("lightning")
@pytest.mark.parametrize(
    ("result", "phrase"),
    [("None", "add a return"), ("{'optim': torch.optim.SGD(self.parameters())}", '"optimizer"')],
)
def test_long_result_of_configure_optimizers_without_an_optimizer_is_named(project, result, phrase):
    code = f"Module.configure_optimizers = lambda self: {result}"
    assert_contains(project.write("lightning_hooks.py", code).error(), phrase)
