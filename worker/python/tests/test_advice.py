"""Advice for a script with a Trainer names only what that script has, and works."""

import re

import pytest
from support.projects import assert_contains

CONVOY_FUNCTION = re.compile(
    r"\b(after_step|model|loss|dataset|collate|evaluate|summarize|step)\(|`progress`"
)
CALL_OF_MAIN = 'if __name__ == "__main__":'


def write_main(project, script, code, arguments):
    """Writes the script with `code` before its call of main()."""
    project.write(script).insert_before(CALL_OF_MAIN, code)
    return project.set(python={"main": True, "arguments": arguments.split()})


def assert_names_no_function_of_convoy(text):
    assert not CONVOY_FUNCTION.search(text), text


def test_long_lightning_script_that_updates_a_teacher_is_sent_to_ranks(lightning, project):
    code = """
plain_init, plain_step = Module.__init__, Module.training_step
def init(self, rate):
    plain_init(self, rate)
    self.teacher = nn.Linear(8, 4).requires_grad_(False)
def training_step(self, batch, index):
    self.teacher.weight.data.lerp_(self.layer.weight.data, 0.1)
    return plain_step(self, batch, index)
Module.__init__, Module.training_step = init, training_step"""
    error = write_main(project, "lightning_main.py", code, "--lr=0.1").error()
    assert_contains(error, "training_step() changes model.teacher.weight", "python.ranks = true")
    assert_names_no_function_of_convoy(error)
    project.set(python={"ranks": True}).validate()


@pytest.mark.parametrize("has_ranks", [False, True])
def test_long_lightning_script_that_counts_is_sent_to_global_step(lightning, project, has_ranks):
    code = """
plain_step = Module.training_step
def training_step(self, batch, index):
    self.calls = getattr(self, "calls", 0) + 1
    return plain_step(self, batch, index) * self.calls
Module.training_step = training_step"""
    project.set(python={"ranks": has_ranks})
    error = write_main(project, "lightning_main.py", code, "--lr=0.1").error()
    assert_contains(error, "model.calls", "self.global_step")
    assert_names_no_function_of_convoy(error)
    cured = code.replace('getattr(self, "calls", 0)', "self.global_step")
    write_main(project, "lightning_main.py", cured, "--lr=0.1").validate()


def test_long_lightning_hook_that_is_not_run_is_not_sent_to_after_step(lightning, project):
    code = "Module.on_train_epoch_end = lambda self: None"
    warnings = write_main(project, "lightning_main.py", code, "--lr=0.1").warnings()
    assert_contains(warnings, "are not run: on_train_epoch_end")
    assert_names_no_function_of_convoy(warnings)


def test_long_hugging_face_script_gets_the_names_of_its_trainer(transformers, project):
    code = """
plain_loss = LoggingTrainer.compute_loss
def compute_loss(self, model, *arguments, **options):
    model.classifier.bias.data += 1
    return plain_loss(self, model, *arguments, **options)
LoggingTrainer.compute_loss = compute_loss"""
    error = write_main(project, "hugging_face_main.py", code, "--output_dir data/out").error()
    assert_contains(error, "changes model.classifier.bias", "before train()")
    assert_names_no_function_of_convoy(error)


def test_long_lightning_script_with_too_many_metrics_is_not_sent_to_summarize(lightning, project):
    code = """
Module.validation_step = lambda self, batch, index: self.log_dict(
    {f"iou_{label}": 0.5 for label in range(20)}
)"""
    error = write_main(project, "lightning_main.py", code, "--lr=0.1").error()
    assert_contains(error, "20 metrics", "log fewer")
    assert_names_no_function_of_convoy(error)


def test_long_warnings_come_once_and_say_whether_the_training_changes(lightning, project):
    code = """
import functools
Module.on_train_epoch_end = lambda self: None
lightning.Trainer = functools.partial(lightning.Trainer, max_time="00:01:00:00")"""
    warnings = write_main(project, "lightning_main.py", code, "--lr=0.1").validate()["warnings"]
    codes = {warning["headline"]: warning["code"] for warning in warnings}
    assert len(codes) == len(warnings)
    assert "Timer" not in "".join(codes)
    for subject, expected in [
        ("on_train_epoch_end", "changed-training"),
        ("max_time", "changed-training"),
        ("Convoy takes over from the Trainer", "ignored-code"),
    ]:
        assert {codes[headline] for headline in codes if subject in headline} == {expected}
