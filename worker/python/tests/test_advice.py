"""Advice for a script with a Trainer names only what that script has, and works."""

import re

from support.projects import assert_contains

CONVOY_FUNCTION = re.compile(
    r"\b(after_step|model|loss|dataset|collate|evaluate|summarize|step)\(|`progress`"
)
CALL_OF_MAIN = 'if __name__ == "__main__":'
LOSS_FORM_FLAGS = "--lr=0.1 --only-stopper"


def write_main(project, script, code, arguments):
    """Writes the script with `code` before its call of main()."""
    project.write(script).insert_before(CALL_OF_MAIN, code)
    return project.set(python={"main": True, "arguments": arguments.split()})


def assert_names_no_function_of_convoy(text):
    assert not CONVOY_FUNCTION.search(text), text


def test_long_lightning_script_that_updates_a_teacher_is_sent_to_the_step_form(lightning, project):
    code = """
plain_init, plain_step = Module.__init__, Module.training_step
def init(self, rate):
    plain_init(self, rate)
    self.teacher = nn.Linear(8, 4).requires_grad_(False)
def training_step(self, batch, index):
    self.teacher.weight.data.lerp_(self.layer.weight.data, 0.1)
    return plain_step(self, batch, index)
Module.__init__, Module.training_step = init, training_step"""
    error = write_main(project, "lightning_main.py", code, LOSS_FORM_FLAGS).error()
    assert_contains(error, "training_step() changes weights", 'python.form = "step"')
    assert_names_no_function_of_convoy(error)
    project.set(python={"form": "step"}).validate()


def test_long_lightning_script_that_counts_is_sent_to_global_step(lightning, project):
    code = """
plain_step = Module.training_step
def training_step(self, batch, _):
    setattr(self, "calls", getattr(self, "calls", 0) + 1)
    return plain_step(self, batch, 0) * self.calls
Module.training_step = training_step"""
    error = write_main(project, "lightning_main.py", code, LOSS_FORM_FLAGS).error()
    assert_contains(error, "model.calls", "self.global_step")
    assert_names_no_function_of_convoy(error)
    cured = code.replace('getattr(self, "calls", 0)', "self.global_step")
    write_main(project, "lightning_main.py", cured, LOSS_FORM_FLAGS).validate()


def test_long_lightning_hook_that_is_not_run_is_not_sent_to_after_step(lightning, project):
    code = "Module.on_train_epoch_end = lambda self: None"
    error = write_main(project, "lightning_main.py", code, LOSS_FORM_FLAGS).error()
    assert_contains(error, "Module has on_train_epoch_end()", 'python.form = "step"')
    assert_names_no_function_of_convoy(error)


def test_long_hugging_face_script_gets_the_names_of_its_trainer(transformers, project):
    code = """
plain_loss = LoggingTrainer.compute_loss
def compute_loss(self, model, *arguments, **options):
    model.classifier.bias.data += 1
    return plain_loss(self, model, *arguments, **options)
LoggingTrainer.compute_loss = compute_loss"""
    error = write_main(project, "hugging_face_main.py", code, "--output_dir data/out").error()
    assert_contains(error, "changes model.classifier.bias", 'set python.form = "step"')
    assert_names_no_function_of_convoy(error)
