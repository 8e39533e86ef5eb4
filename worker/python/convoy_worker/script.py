"""Imports the user's script, and calls the functions of its contract with their parameters."""

import copy
import difflib
import inspect
import json
import sys
import types
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from torch import nn

from .command_line import CommandLine, with_hydra_folder
from .errors import ScriptError
from .importing import import_script, is_job_code, trains_at_import
from .needed_keys import need
from .takeover import starts_a_trainer
from .warning_log import WarningLog

# The functions of the form "loss", with their positional arguments.
CONTRACT = {
    "model": (),
    "dataset": (),
    "loss": ("model", "batch", "progress"),
    "optimizer": ("model", "steps"),
    "collate": ("samples",),
    "after_step": ("model", "progress"),
    "validation_dataset": (),
    "validation_collate": ("samples",),
    "evaluate": ("model", "batch"),
    "metrics": (),
    "summarize": ("metrics",),
}
# The form "step" has these instead of the functions that take or build the model.
STEP_FUNCTIONS = {"setup": (), "step": ("state", "batch", "progress"), "evaluate": ("state", "batch")}
MODEL_FUNCTIONS = ("model", "loss", "optimizer", "after_step", "evaluate")
SAMPLER_FUNCTION = {"sampler": ("dataset",)}
REPORT_FUNCTION = {"report": ("model", "progress")}
# What a script of each form must define, apart from its data.
TRAINING_FUNCTIONS = {"loss": ("model", "loss", "optimizer"), "step": ("setup", "step")}
# Any one of these shows that a script was written for Convoy.
PORTED_FUNCTIONS = ("model", "dataset", "loss", "optimizer", "step", "validation_dataset", "after_step")
# Arguments that Convoy fills in. All others are parameters.
PROVIDED = ("epochs", "global_batch", "device", "steps_per_epoch", "progress", "metrics")


class Script:
    def __init__(self, path: Path, spec: dict[str, Any], provided: dict[str, Any], warning_log: WarningLog) -> None:
        self.path = path
        python: dict[str, Any] = spec["python"]
        self.python = python
        self.training: dict[str, Any] = spec["training"]
        self.parameters: dict[str, Any] = python.get("parameters", {})
        self.provided = provided
        self.form: str = python.get("form", "loss")
        self.has_ranks: bool = self.form == "step" or python.get("ranks", False)
        self.has_sampler: bool = python.get("sampler", False)
        self.contract: dict[str, tuple[str, ...]] = dict(CONTRACT)
        if self.form == "step":
            self.contract = {name: arguments for name, arguments in CONTRACT.items() if name not in MODEL_FUNCTIONS} | STEP_FUNCTIONS
        if self.has_sampler:
            self.contract.update(SAMPLER_FUNCTION)
        if python.get("report", False):
            self.contract.update(REPORT_FUNCTION)
        # Only the spec's [data] tell the number of classes.
        self.has_data = "classes" in provided
        self.defaults: dict[str, Any] = {}
        self.notes: list[str] = []
        self.warnings = warning_log.warnings
        self.warn_once = warning_log.warn_once
        # A spare calls this instead of `loss`.
        self.skip_loss: Callable[[Any], None] = lambda _progress: None
        # Takes the name of a collective that an adapter has replaced.
        self.note_collective: Callable[[str], None] = lambda _name: None
        # The steps of the whole job, once the data are open.
        self.steps = 0
        # Set by an adapter that has found a DataLoader for training.
        self.loader_batch_size: int | None = None
        # Takes a rank's state, and returns the first argument of `evaluate`.
        self.select_evaluated: Callable[[dict[str, Any]], Any] = (lambda state: state) if self.form == "step" else (lambda state: state["model"])
        # Set for a script with ranks. Any worker can build that rank.
        self.state_of_rank_zero: Callable[[], dict[str, Any]] = dict
        # Set by an adapter that saves attributes of the model. Lists them, given a rank's state.
        self.saved_attributes: Callable[[dict[str, Any]], set[str]] | None = None
        self.arguments: list[str] = python.get("arguments", [])
        # Set by an adapter whose `evaluate` returns outputs. Computes metrics from those of all batches.
        self.summarize_outputs: Callable[[list[Any]], dict[str, Any]] | None = None
        # Set by an adapter. Writes what is needed beside the weights to use the model.
        self.save_model_files: Callable[[Path], None] | None = None
        # Objects of an adapter's library whose attributes change, but are saved or decide no result.
        self.ignored_objects: list[object] = []
        self.is_main: bool = python.get("main", False)
        arguments = with_hydra_folder(self.arguments, path) if self.is_main else self.arguments
        self.command_line = CommandLine([str(path), *arguments])
        self.module, self.trainer_call = import_script(path, self.command_line, self.is_main, provided["device"].type != "cpu")
        # The functions of a script with a Trainer may have any names.
        names = REPORT_FUNCTION.keys() & self.contract if self.is_main else self.contract.keys()
        members = vars(self.module).items()
        self.functions: dict[str, Callable[..., Any]] = {name: value for name, value in members if name in names and is_function(value)}
        self.check_trainer()
        self.note_unused_functions()
        self.adapt()
        self.check_functions()
        self.bound = {name: self.bind(function, len(self.contract[name])) for name, function in self.functions.items()}
        self.check_parameters()

    def check_trainer(self) -> None:
        if self.trainer_call and not self.is_main:
            need("python.main", True)
            raise ScriptError(f"{trains_at_import(self.path)}, or set python.main = true")
        if self.trainer_call:
            self.warnings.append(f"Convoy takes over from the Trainer in {self.trainer_call.line}, and runs none of the code after that call")
        elif self.is_main:
            raise ScriptError(f"{self.path.name} ended without calling train() or fit() of a Trainer: check python.arguments for a flag such as --do_train")
        elif self.may_need_main():
            need("python.main", True)

    def may_need_main(self) -> bool:
        """A script that defines a function of Convoy, or has parameters, is ported already."""
        is_ported = self.has_data or self.parameters or any(self.defines([name]) for name in PORTED_FUNCTIONS)
        files = [Path(str(module.__file__)) for module in self.modules()]
        return not is_ported and starts_a_trainer([file.read_bytes() for file in files if file.suffix == ".py"])

    def adapt(self) -> None:
        """Adds the functions that a library supplies."""
        if self.trainer_call and not self.trainer_call.is_lightning:
            from . import hugging_face

            hugging_face.adapt(self, self.trainer_call)
        # Each form has the name of its main function.
        elif self.form not in self.functions and {"lightning", "pytorch_lightning"} & set(sys.modules):
            from . import lightning_forms

            lightning_forms.adapt(self)

    def defines(self, names: Iterable[str]) -> bool:
        """Whether the script has all these functions, whatever its spec says."""
        known: dict[str, tuple[str, ...]] = {**CONTRACT, **STEP_FUNCTIONS, **SAMPLER_FUNCTION}
        return all(accepts(vars(self.module).get(name), known[name]) for name in names)

    def note_unused_functions(self) -> None:
        """Scripts that are older than these functions may use their names for something else."""
        if "report" not in self.contract and self.defines_report():
            need("python.report", True)
            self.warnings.append("Convoy does not call report(); to enable it, set python.report = true")
        if self.is_main:
            return
        if self.form == "loss" and self.defines(TRAINING_FUNCTIONS["step"]) and not self.defines(TRAINING_FUNCTIONS["loss"]):
            need("python.form", "step")
        if not self.has_sampler and not self.has_data and self.defines(SAMPLER_FUNCTION):
            need("python.sampler", True)
            self.warnings.append("Convoy does not call sampler(); to enable it, set python.sampler = true")

    def defines_report(self) -> bool:
        """The name is common, so the function counts only with an argument `progress`."""
        function: Any = vars(self.module).get("report")
        return accepts(function, REPORT_FUNCTION["report"]) and list(inspect.signature(function).parameters)[1:2] == ["progress"]

    def schedule_settings(self) -> list[object]:
        """What a scheduler may depend on. Released checkpoints have a digest of the first two."""
        return [self.parameters, self.steps, *self.arguments]

    def call(self, name: str, *arguments: Any) -> Any:
        """Calls a function of the contract. One that the script lacks returns None."""
        return self.bound[name](*arguments) if name in self.bound else None

    def bind(self, function: Callable[..., Any], positional: int = 0) -> Callable[..., Any]:
        """Registers the arguments of `function` after the first `positional` as parameters, and
        returns a function that fills them in.
        """
        named = [a for a in list(inspect.signature(function).parameters.values())[positional:] if a.kind in (a.POSITIONAL_OR_KEYWORD, a.KEYWORD_ONLY)]
        for argument in named:
            if argument.name not in (*PROVIDED, *self.provided):
                default = as_json(argument.default)
                # `convoy new` writes defaults into the spec, which would override a different one.
                self.defaults[argument.name] = default if self.defaults.get(argument.name, default) == default else None

        def bound(*arguments: Any) -> Any:
            return function(*arguments, **{argument.name: self.value_of(argument, function) for argument in named})

        return bound

    def value_of(self, argument: inspect.Parameter, function: Callable[..., Any]) -> Any:
        name = argument.name
        if name in self.provided:
            return self.provided[name]
        if name in self.parameters:
            # TOML has no tuples, so an unchanged value keeps the type of its default.
            value = self.parameters[name]
            if isinstance(value, list | dict):
                return argument.default if value == as_json(argument.default) else copy.deepcopy(value)
            return value
        if argument.default is not argument.empty:
            return argument.default
        subject = f"{self.path.name}: {getattr(function, '__name__', function)}() needs `{name}`"
        if name in PROVIDED:
            raise ScriptError(f"{subject}, which is not known yet when Convoy calls this function: remove the argument")
        raise ScriptError(f"{subject}: give the argument a default, or pass `--set python.parameters.{name}=VALUE`")

    def check_functions(self) -> None:
        required = [name for name in ("model", "setup", "dataset", "loss", "step", "optimizer", "sampler", "report") if name in self.contract]
        if self.has_data:
            required.remove("dataset")
        if missing := [f"{name}({', '.join(self.contract[name])})" for name in required if name not in self.functions]:
            other_form = next((form for form, functions in TRAINING_FUNCTIONS.items() if form != self.form and self.defines(functions)), None)
            cure = f'to use the functions that it already defines, set python.form = "{other_form}"' if other_form else "see docs/reference/python.md"
            if self.may_need_main():
                cure = "to use its Trainer instead, set python.main = true"
            raise ScriptError(f"{self.path.name} must define {', '.join(missing)}; {cure}")
        if self.has_data and (unused := [name for name in self.functions if name.endswith(("dataset", "collate"))]):
            raise ScriptError(f"{self.path.name} defines {unused[0]}(), but the job spec has [data]: remove one of them")
        for name, function in self.functions.items():
            if not accepts(function, self.contract[name]):
                raise ScriptError(f"{self.path.name}: {name}() must take the arguments ({', '.join(self.contract[name])})")
        if not self.is_main:
            self.warn_of_similar_names()

    def warn_of_similar_names(self) -> None:
        for name, value in vars(self.module).items():
            similar = difflib.get_close_matches(name, [known for known in self.contract if known not in self.functions], n=1, cutoff=0.75)
            if similar and name not in self.contract and inspect.isfunction(value) and value.__module__ == self.module.__name__:
                self.warnings.append(f"Convoy does not call {name}(); did you mean {similar[0]}()?")

    def check_parameters(self) -> None:
        for name in self.parameters:
            if name not in self.defaults:
                known = f"its parameters are {', '.join(sorted(self.defaults))}" if self.defaults else "it has no parameters"
                raise ScriptError(f"python.parameters.{name} is not a parameter of any function in {self.path.name}; {known}")

    def modules(self) -> list[types.ModuleType]:
        """The imported modules of the job's code, beginning with the script."""
        modules = [module for _, module in sorted(sys.modules.items()) if type(module) is types.ModuleType and module is not self.module]
        return [self.module, *(module for module in modules if is_job_code(str(vars(module).get("__file__")), self.path))]


def is_function(value: object) -> bool:
    """A global such as `model = Net()` is callable too, but no function of the contract."""
    return callable(value) and not isinstance(value, nn.Module)


def accepts(value: Any, arguments: tuple[str, ...]) -> bool:
    """Whether `value` is a function that takes this many positional arguments."""
    if not is_function(value):
        return False
    try:
        inspect.signature(value).bind_partial(*arguments)
    except (TypeError, ValueError):
        return False
    return True


def as_json(value: object) -> Any:
    """The value as a job spec would hold it, or None if it can't."""
    try:
        return json.loads(json.dumps(value, allow_nan=False))
    except (TypeError, ValueError):
        return None
