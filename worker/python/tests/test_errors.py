"""Whom the message of an exception blames, and what it shows first."""

import json
import pickle
from pathlib import Path

import convoy_native
import pytest
import torch
from convoy_worker import interface
from convoy_worker.process import errors
from convoy_worker.process.errors import (
    EXCEPTION_MARKER,
    MAX_MESSAGE_BYTES,
    Code,
    ScriptError,
    classify,
)
from support.projects import assert_contains

BUG = "bug in Convoy"


def diagnostic_of(project):
    """The diagnostic for importing the script and calling its `fail`, which must raise."""
    project.spec["python"]["script"] = str(Path("train.py").absolute())
    try:
        runner = interface.import_script(json.dumps(project.spec), False, False, None, 4)
        runner.script.module.fail()
    except BaseException as error:  # noqa: BLE001 - the result describes it
        return json.loads(classify(error).diagnostic_json())
    raise AssertionError("the script did not fail")


def test_every_code_is_one_of_rusts():
    assert {code.value for code in Code} <= set(convoy_native.diagnostic_codes())


def test_error_keeps_its_parts_when_a_loader_process_sends_it():
    error = ScriptError("bad \udc80 name", cause="why", hint=["a", "b"], code=Code.INVALID_DATA)
    received = pickle.loads(pickle.dumps(error))
    assert str(received) == "bad \udc80 name: why; a; b"
    assert json.loads(received.diagnostic_json()) == {
        "severity": "error",
        "code": "invalid-data",
        "headline": "bad ? name",
        "causes": ["why"],
        "hints": ["a", "b"],
        "place": None,
    }


def test_exception_in_convoys_own_code_is_called_a_bug(project):
    code = """
from convoy_worker.script.script import Script
Script.check_parameters = None"""
    diagnostic = diagnostic_of(project.tiny(code))
    assert (diagnostic["severity"], diagnostic["code"]) == ("bug", "internal-error")
    assert diagnostic["headline"].startswith("internal error: Convoy raised TypeError")
    assert_contains(diagnostic["hints"][0], BUG, "`convoy --version`")
    assert_contains(diagnostic["place"]["trace"], 'File "<convoy_worker.script.')


def test_exception_in_a_replaced_function_names_both_the_line_and_convoy(project):
    code = """
def step(state, batch, progress):
    torch.distributed.all_reduce(torch.zeros(2), torch.distributed.ReduceOp.BAND)"""
    assert_contains(
        project.linear(code).error(),
        EXCEPTION_MARKER,
        "At train.py:",
        "in step: torch.distributed.all_reduce(",
        "check its arguments",
        BUG,
    )


def test_whole_statement_of_the_script_is_named_although_the_traceback_is_cut(project):
    code = """
def fail():
    layers = torch.nn.Linear(3, 1)
    for _ in range(30):
        layers = torch.nn.Sequential(layers)
    return layers(
        torch.zeros(2, 5),
    )"""
    diagnostic = diagnostic_of(project.tiny(code))
    place = diagnostic["place"]
    assert (diagnostic["code"], place["file"]) == ("script-exception", "train.py")
    line = f"At train.py:{place['line']}, in fail: return layers(torch.zeros(2, 5))"
    assert place["context"] == [line]
    assert len(diagnostic["headline"] + line + place["trace"]) < MAX_MESSAGE_BYTES


def test_exception_that_the_script_raises_itself_gets_only_its_traceback(project):
    diagnostic = diagnostic_of(project.tiny("raise KeyError(7)"))
    assert diagnostic["headline"] == f"{EXCEPTION_MARKER}KeyError: 7"
    assert diagnostic["place"].keys() == {"file", "line", "trace"}
    assert not diagnostic["hints"]
    assert "convoy_worker" not in diagnostic["place"]["trace"]


def test_syntax_error_shows_only_its_line(project):
    place = diagnostic_of(project.tiny("def broken(:"))["place"]
    assert place["file"] == "train.py"
    assert Path("train.py").read_text().splitlines()[place["line"] - 1] == "def broken(:"
    assert "convoy_worker" not in place["trace"] and "<frozen" not in place["trace"]


@pytest.mark.parametrize(
    ("mistake", "code", "cure"),
    [
        ("import no_such_module", "missing-module", "install it"),
        ("torch.empty(1 << 60, dtype=torch.uint8)", "out-of-memory", ""),
        ("torch.zeros(1).cuda()", "no-gpu", "remove .cuda()"),
    ],
)
def test_known_exception_gets_its_code_and_cure(project, mistake, code, cure):
    if code == "no-gpu" and torch.cuda.is_available():
        return
    diagnostic = diagnostic_of(project.tiny(mistake))
    assert diagnostic["code"] == code
    assert diagnostic["headline"].startswith(EXCEPTION_MARKER)
    assert_contains(" ".join(diagnostic["hints"]), cure)


def test_long_hook_with_wrong_parameters_shows_no_frame_of_convoy(lightning, project):
    code = "Module.training_step = lambda self, batch, index, optimizer_index: None"
    output = project.write("lightning_hooks.py", code).error()
    assert_contains(output, EXCEPTION_MARKER, "'optimizer_index'")
    assert BUG not in output
    assert "convoy_worker" not in output


def test_long_vector_that_is_logged_in_validation_is_named(lightning, project):
    code = "Module.validation_step = lambda self, batch: self.log('iou', torch.ones(4))"
    output = project.write("lightning_hooks.py", code).error()
    assert_contains(output, "self.log(iou, ", "must have a single element")
    assert BUG not in output


def test_long_ported_lightning_script_without_data_is_sent_to_dataset(lightning, project):
    output = project.write("lightning_hooks.py", "del Module.train_dataloader").error()
    assert_contains(output, "the script has no data", "define dataset()")


UNUSABLE_VALUES = {
    "TensorDataset(X, y)": "def dataset():\n    return torch.randn(80, 8), torch.zeros(80)",
    "Dataset.from_dict": "def dataset():\n    return {'text': ['a'] * 80, 'label': [0] * 80}",
    "one of its splits": "def dataset():\n    return {'train': Points(80, 0)}",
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


def test_wrong_call_of_our_own_function_is_our_bug():
    with pytest.raises(TypeError) as raised:
        eval(compile("truncate()", "<convoy_worker.example>", "eval"), vars(errors))
    assert classify(raised.value).code is Code.INTERNAL_ERROR
