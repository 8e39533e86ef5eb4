"""The check of `convoy new` imports slow libraries once, and starts real loader processes."""

import importlib
import json
import os
import socket
import sys
from pathlib import Path

import pytest
from convoy_worker.diagnostics import check_server, source_scan
from convoy_worker.diagnostics.source_scan import Prologue, guess_main
from convoy_worker.process.needed_keys import NEEDED
from support.forks import fork, wait_for
from support.projects import OUTPUT, REPORT, assert_contains, run_check

# The exit code that stands for a round in a new Python.
IN_NEW_PYTHON = 43
COUNTS_IMPORTS = "open('data/imports', 'a').write('x')"


def install_slow_library(source=COUNTS_IMPORTS):
    """Installs the package `slow`, in a folder whose name marks it as installed."""
    folder = Path("data/site-packages").absolute()
    folder.mkdir()
    (folder / "slow.py").write_text(source)
    sys.path.append(str(folder))
    source_scan.SLOW_LIBRARIES = {"slow"}


def serve(project, *rounds):
    """Runs the rounds in one server. Returns their exit codes, and then the server's."""
    Path("data/spec.json").write_text(json.dumps(project.spec))
    OUTPUT.write_text("")
    own_end, server_end = socket.socketpair()

    def run_server():
        own_end.close()
        os.dup2(server_end.fileno(), 0)
        check_server.run_in_new_python = lambda _flags: IN_NEW_PYTHON << 8
        run_check(["--serve", "--spec-file=data/spec.json", f"--report={REPORT}"])

    server = fork(run_server)
    server_end.close()
    codes = []
    with own_end, own_end.makefile("r") as answers:
        for flags in rounds:
            own_end.sendall(f"{flags}\n".encode())
            codes.append(os.waitstatus_to_exitcode(int(answers.readline())))
    return [*codes, wait_for(server)]


def test_rounds_and_fresh_processes_share_one_import_of_a_slow_library(project):
    install_slow_library()
    project.tiny("open('data/starts', 'a').write('x')")
    project.insert_before("import random", "import slow")
    assert serve(project, "--startup-only", "") == [0, 0, 0], OUTPUT.read_text()
    assert Path("data/imports").read_text() == "x"
    assert Path("data/starts").read_text() == "xxx"
    assert json.loads(REPORT.read_text())["metrics"] == ["accuracy", "loss"]


@pytest.mark.parametrize(
    "value",
    [
        "os.getpid()",
        "random.Random().random()",
        "hash(tuple(set(OBJECTS))[0]) % 1000003 + hash(tuple(OBJECTS)) % 1009",
    ],
)
def test_forked_fresh_process_still_differs_where_a_new_one_would(project, value):
    project.tiny(
        "import os",
        "OBJECTS = [torch.zeros(1) for _ in range(50)] + [object() for _ in range(50)]",
        f"SCALE = {value}",
        "plain_loss = loss",
        "def loss(model, batch, progress): return plain_loss(model, batch, progress) * SCALE",
    )
    assert serve(project, "")[0] != 0
    assert_contains(OUTPUT.read_text(), "a fresh process")


@pytest.mark.parametrize(
    "library",
    [
        "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()",
        "raise RuntimeError",
        # The job has a module of this name too.
        "import sys, types; sys.modules['shadowed'] = types.ModuleType('shadowed')",
    ],
)
def test_round_gets_a_new_python_if_a_fork_could_not_use_a_library(project, library):
    install_slow_library(library)
    Path("shadowed.py").touch()
    project.tiny().insert_before("import random", "import slow")
    assert serve(project, "") == [IN_NEW_PYTHON, 0]


@pytest.mark.parametrize(
    ("source", "statements"),
    [
        ("import json, slow.part as p", ["import slow.part"]),
        ("from own import VALUE\nfrom slow import b", ["from slow import a", "from slow import b"]),
        ("os.environ['A'] = '1'\nimport slow", ["os.environ['A'] = '1'", "import slow"]),
        ("log = logging.getLogger()\ndef f(): setup()\nimport slow", ["import slow"]),
        ("os.environ['A'] = home\nimport slow", []),
        ("load_dotenv()\nimport slow", []),
        ("sys.path.insert(0, 'other')\nimport slow", []),
        ("import configures\nimport slow", []),
        ("if flag:\n    import slow", []),
    ],
)
def test_prologue_ends_at_what_might_change_an_import(project, source, statements):
    install_slow_library()
    Path("own").mkdir()
    Path("own/__init__.py").write_text("from .inner import VALUE")
    Path("own/inner.py").write_text("import own\nfrom slow import a\nVALUE = 1")
    Path("configures.py").write_text("os.environ.update(SETTINGS)")
    Path("train.py").write_text(source)
    assert Prologue(Path("train.py").absolute()).statements == statements


@pytest.mark.parametrize(
    ("source", "is_main"),
    [
        ("L.Trainer().fit(net)", True),
        ("def main(): L.Trainer().fit(net)\nif __name__ == '__main__': main()", True),
        ("def unused(): L.Trainer().fit(net)", False),
        ("def model(): ...\nif __name__ == '__main__': L.Trainer().fit(net)", False),
        ("from parts import *\nL.Trainer().fit(net)", False),
        ("L.Trainer(.fit(net)", False),
        ("class Own(L.LightningCLI): ...\nif __name__ == '__main__': Own(Net)", True),
        ("class Own(L.LightningCLI): ...\nOwn(Net)", True),
    ],
)
def test_main_is_guessed_only_for_a_clear_trainer_script(project, source, is_main):
    Path("train.py").write_text(f"import lightning as L\n{source}")
    guess_main("train.py")
    assert ("python.main" in NEEDED) == is_main


FORK_SENSITIVE = """
import os
class Connected(Points):
    owner = os.getpid()
    def __getitem__(self, index):
        {}
        return super().__getitem__(index)
def {}(): return Connected(40, 0.0)
"""


@pytest.mark.parametrize("function", ["dataset", "validation_dataset"])
def test_dataset_that_breaks_after_a_fork_fails_the_check(project, function):
    line = "assert os.getpid() == self.owner, 'stale connection'"
    project.tiny(FORK_SENSITIVE.format(line, function))
    assert_contains(project.error(), "stale connection", "not in a forked data loader")


def test_samples_that_differ_between_loader_processes_fail_the_check(project):
    line = "if os.getpid() != self.owner: return torch.full([8], 1.0 * os.getpid()), 0, index"
    project.tiny(FORK_SENSITIVE.format(line, "dataset"))
    assert_contains(project.error(), "differ between two data loader processes")


def test_dataset_that_connects_at_its_first_read_passes_the_check(project):
    line = "assert vars(Connected).get('user', os.getpid()) == os.getpid()"
    project.tiny(FORK_SENSITIVE.format(f"{line}; Connected.user = os.getpid()", "dataset"))
    project.validate()


def test_scratch_attributes_of_kornia_and_evaluate_are_not_reported(project):
    project.tiny(
        """
transform = type("Flip", (nn.Module,), {"__module__": "kornia.augmentation.base"})()
metric = type("Accuracy", (), {"__module__": "evaluate_modules.metrics.accuracy"})()
plain_loss = loss
def loss(model, batch, progress):
    transform._params = metric.cache_file_name = metric.unknown = time.monotonic_ns()
    return plain_loss(model, batch, progress)""",
        "import time",
    )
    warnings = project.warnings()
    assert "metric.unknown" in warnings
    assert "_params" not in warnings
    assert "cache_file_name" not in warnings


def test_harmless_findings_about_known_libraries_are_not_reported(project):
    Path("data/evaluate_modules").mkdir()
    Path("data/evaluate_modules/__init__.py").touch()
    project.tiny(
        "import sys; sys.path.append('data'); import evaluate_modules",
        "Flip = type('Flip', (), {'__module__': 'albumentations.augmentations'})",
        "class Flipped(Points):",
        "    flip = None",
        "    def __getitem__(self, index):",
        "        self.flip.params = {'angle': random.random()}",
        "        return super().__getitem__(index)",
        "def dataset():",
        "    points = Flipped(80, 0.1)",
        "    points.flip = Flip()",
        "    return points",
    )
    report = project.validate()
    assert report["warnings"] == []
    assert "evaluate_modules" not in str(report["notes"])


def test_error_of_torch_in_setup_is_the_scripts(project):
    error = project.linear("def setup(): torch.ones(2) @ torch.ones(3)").error()
    assert "the script raised RuntimeError" in error and "bug" not in error, error


def test_check_removes_only_the_log_folders_that_it_has_created(project, lightning):
    Path("logs/run/version_0").mkdir(parents=True)
    project.tiny(
        "import os, lightning",
        "logger = lightning.pytorch.loggers.CSVLogger('logs', 'run')",
        "os.makedirs(f'{logger.log_dir}/samples')",
        "os.makedirs('data/download/version_1', exist_ok=True)",
        # The tests' own exit skips the handlers.
        "import atexit; from convoy_worker.process import lifecycle",
        "lifecycle.exit_quickly = lambda code: (atexit._run_exitfuncs(), os._exit(code))",
    )
    assert serve(project, "") == [0, 0], OUTPUT.read_text()
    assert os.listdir("logs/run") == ["version_0"]
    assert Path("data/download/version_1").is_dir()


def test_each_line_of_output_appears_once_and_not_for_a_draft_of_the_spec(project):
    project.tiny(
        "import os",
        "from convoy_worker.process.needed_keys import need",
        "print('banner', flush=True)",
        "print(f'\\rLoading: 100%|#| {os.getpid()}it/s', flush=True)",
        "need('training.seed', 1)",
        "is_draft = not os.path.exists('data/started')",
        "open('data/started', 'w').close()",
        "def model(build=model):",
        "    print('of the draft' if is_draft else 'of the final spec', flush=True)",
        "    return build()",
    )
    assert serve(project, "--choose=training.seed", "") == [0, 0, 0], OUTPUT.read_text()
    lines = [line.partition(":")[0] for line in OUTPUT.read_text().split("\n") if line]
    assert lines == ["banner", "Loading", "of the final spec"]


def test_server_loads_without_torch():
    for name in [name for name in sys.modules if name.startswith("convoy_worker.")]:
        del sys.modules[name]
    sys.modules["torch"] = None
    importlib.import_module("convoy_worker.diagnostics.check_server")
