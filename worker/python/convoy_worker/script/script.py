"""Imports the user's script, checks it against its contract (see `contract`), and calls its
functions with their parameters filled in.

A function's extra arguments are either *provided* by Convoy, such as `device`, or are *parameters*,
which the spec sets in `python.parameters`. `need` records a spec key for `convoy new` to write.

For Lightning and Hugging Face scripts, an *adapter* supplies the functions instead. It adds them to
`Script.functions` in `adapt`, and may replace its `Hooks`. With `python.main` (`is_main`),
such a script runs as `__main__` until it starts its Trainer.
"""

import copy
import inspect
import json
import sys
import types
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import Job, code_folder, is_code_in
from convoy_worker.process.needed_keys import need
from convoy_worker.process.warning_log import WarningLog
from convoy_worker.script.arguments import Arguments
from convoy_worker.script.batch_changes import BatchChanges
from convoy_worker.script.command_line import CommandLine, create_hydra_folder, with_hydra_folder
from convoy_worker.script.contract import (
    CONTRACT,
    DECODE_FUNCTIONS,
    PROVIDED,
    REPORT_FUNCTION,
    SAMPLER_FUNCTION,
    STEP_FUNCTIONS,
    TRAINING_FUNCTIONS,
    accepts,
    argument_names,
    contract_for,
    form_of,
    is_function,
)
from convoy_worker.script.function_checks import check_functions
from convoy_worker.script.hooks import Hooks
from convoy_worker.script.importing import import_script, trains_at_import
from convoy_worker.script.refusals import Refusals
from convoy_worker.script.takeover import TrainerCall, starts_a_trainer
from convoy_worker.script.terms import terms_for


class Script(Hooks):
    def __init__(
        self,
        path: Path,
        spec: dict[str, Any],
        provided: dict[str, Any],
        warning_log: WarningLog,
        refusals: Refusals,
    ) -> None:
        self.path = path
        python: dict[str, Any] = spec["python"]
        self.python = python
        self.training: dict[str, Any] = spec["training"]
        self.parameters: dict[str, Any] = python.get("parameters", {})
        # `steps_per_epoch`, `progress` and `metrics` are added once they are known, by the package
        # `training`.
        self.provided = provided
        # "loss" or "step": which set of functions the script defines. See `contract`.
        self.form: str = form_of(python)
        # Whether each data shard (a fixed part of the batch) is one `torch.distributed` rank. A
        # rank's *state* is a dict of its model, its optimizer and the like.
        self.has_ranks: bool = self.form == "step" or python.get("ranks", False)
        self.has_sampler: bool = python.get("sampler", False)
        self.contract = contract_for(python)
        # Whether the spec has a [data] table, so that Convoy's readers supply the batches. Only
        # then is the number of classes provided.
        self.has_data = "classes" in provided
        # With `python.decode`, [data] has raw samples instead, and `has_data` is False.
        self.has_decode: bool = python.get("decode", False)
        self.data: dict[str, Any] = spec.get("data") or {}
        self.is_main: bool = python.get("main", False)
        # The numbers of raw samples: in each training source, and in the training and the test
        # split. See `interface.import_script`.
        self.source_samples, test_samples = self.data.get("samples", ([], 0))
        if self.is_main:
            # A Trainer validates with the script's loader, also if the spec has `data.test`.
            test_samples = 0
        self.stream_samples: tuple[int, int] = (sum(self.source_samples), test_samples)
        # The default of each parameter, or None if it has none that the spec could hold.
        self.defaults: dict[str, Any] = {}
        # Remarks for the report of `convoy new` and `convoy validate`. Workers log only warnings.
        self.notes: list[str] = []
        self.warning_log = warning_log
        self.warn = warning_log.warn
        # The total number of steps in the job, which is set once the datasets are open.
        self.steps = 0
        self.batch_changes = BatchChanges(spec)
        # Set with `steps`: the steps of one pass over the training data, and the samples of each
        # data shard in the last of them.
        self.steps_per_pass = 0
        self.last_shard_sizes: list[int] = []
        # The samples of a Trainer's epoch, if its pipeline makes that something other than a pass.
        self.epoch_samples: int | None = None
        # Whether this is the check of `convoy new` or `convoy validate`. Set before its steps.
        self.is_trial = False
        # Set by an adapter that has found a DataLoader for training.
        self.loader_batch_size: int | None = None
        # Library objects that the checks ignore: their attributes change, but are either saved or
        # don't affect results.
        self.ignored_objects: list[object] = []
        super().__init__(self.form)
        self.refusals = refusals
        self.refuse_unless_accepted = refusals.refuse
        self.arguments: list[str] = python.get("arguments", [])
        Job.is_main = self.is_main
        # Whether each rank runs the loop of a Trainer.
        self.runs_trainer_loop = self.is_main
        self.hydra_folder = create_hydra_folder(self.arguments, path) if self.is_main else None
        arguments = with_hydra_folder(self.arguments, self.hydra_folder)
        self.command_line = CommandLine([str(path), *arguments])
        # `trainer_call` is the intercepted call that starts a Trainer, if the import made one.
        self.module, self.trainer_call = import_script(
            path, self.command_line, self.is_main, on_gpu=provided["device"].type != "cpu"
        )
        self.terms = terms_for(self.trainer_call)
        self.functions = self.find_functions()
        self.check_trainer()
        self.note_unused_functions()

    def complete(self, adapt: "Adapt") -> None:
        """Lets an adapter add its functions, and checks all of them."""
        adapt(self)
        Job.collate_cures = (self.terms.padding_cure,)
        check_functions(self)
        # The same functions, wrapped to need only the values of their contract.
        self.bound = {
            name: self.bind(function, self.contract[name])
            for name, function in self.functions.items()
        }
        self.check_parameters()

    def use_default_trainer(self, call: TrainerCall) -> None:
        """For a script with only a LightningModule, which then has the "step" form and ranks."""
        self.trainer_call = call
        self.terms = terms_for(call)
        self.form = "step"
        self.has_ranks = self.runs_trainer_loop = True
        self.contract = contract_for(self.python | {"form": self.form})
        self.contract["evaluate"] = CONTRACT["evaluate"]
        self.functions = {
            name: function for name, function in self.functions.items() if name in self.contract
        }

    def find_functions(self) -> dict[str, Callable[..., Any]]:
        """The functions of the contract that the script itself defines."""
        names = set(self.contract)
        if self.is_main:
            # A script with a Trainer was not written for Convoy, so its functions may have Convoy's
            # names by chance. Use only `report`.
            names.intersection_update(REPORT_FUNCTION)
        members = vars(self.module).items()
        return {name: value for name, value in members if name in names and is_function(value)}

    def check_trainer(self) -> None:
        """Requires that the import has started a Trainer if and only if `python.main` is set."""
        if self.trainer_call and not self.is_main:
            need("python.main", True)
            raise trains_at_import(self.path, "or set python.main = true")
        if self.trainer_call:
            return
        if self.is_main:
            raise ScriptError(
                f"{self.path.name} ended without calling train() or fit() of a Trainer",
                hint=[
                    "check that the script calls the function that trains, such as main()",
                    "check python.arguments for a flag such as --do_train",
                    "if the script skips training when its checkpoint exists, move that file away",
                ],
            )
        if self.may_need_main():
            need("python.main", True)

    def may_need_main(self) -> bool:
        """Whether the script seems to start a Trainer, and has not been ported to Convoy. Single
        functions prove nothing, since any script may have a helper called `dataset` or `model`.
        """
        has_own_training = any(map(self.defines, TRAINING_FUNCTIONS.values()))
        is_ported = self.has_data or self.parameters or has_own_training
        return not is_ported and starts_a_trainer(self.sources())

    def sources(self) -> list[bytes]:
        """The source of each of `modules`."""
        files = [Path(str(module.__file__)) for module in self.modules()]
        return [file.read_bytes() for file in files if file.suffix == ".py"]

    def warn_of(
        self, problem: str, subjects: list[str], *hints: str, code: Code = Code.CHANGED_TRAINING
    ) -> None:
        """Warns once that these subjects have this problem, unless there are none."""
        if subjects:
            self.warn(code, f"{problem}: {', '.join(subjects)}", *hints)

    def refuse_all(self, name: str, problem: str, subjects: list[str], *hints: str) -> None:
        """Like `refuse_unless_accepted`, for the subjects that have this problem, if any."""
        if subjects:
            self.refuse_unless_accepted(name, f"{problem}: {', '.join(subjects)}", *hints)

    def defines(self, names: Iterable[str]) -> bool:
        """Whether the script has all these functions, whatever its spec says."""
        known: dict[str, tuple[str, ...]] = {**CONTRACT, **STEP_FUNCTIONS}
        known.update(**SAMPLER_FUNCTION, **DECODE_FUNCTIONS)
        return all(accepts(vars(self.module).get(name), known[name]) for name in names)

    def note_unused_functions(self) -> None:
        """Asks for spec keys for functions that the script defines but the spec does not enable.
        They are opt-in, because older scripts may use the same names for something else.
        """
        if "report" not in self.contract and self.defines_report():
            need("python.report", True)
            self.warn(
                Code.IGNORED_CODE,
                "Convoy does not call report()",
                "to enable it, set python.report = true",
            )
        if self.is_main:
            return
        if (
            self.form == "loss"
            and self.defines(TRAINING_FUNCTIONS["step"])
            and not self.defines(TRAINING_FUNCTIONS["loss"])
        ):
            need("python.form", "step")
        if self.has_data and self.defines_decode():
            self.refuse_unless_accepted(
                "unused_functions",
                "Convoy does not call decode()",
                'to enable it, set python.decode = true and data.format = "raw"',
            )
        if self.has_decode and self.defines(SAMPLER_FUNCTION):
            self.refuse_unless_accepted(
                "unused_functions",
                "Convoy does not call sampler(), since it orders the samples of [data] itself",
                "to draw some samples more often, give them a source of their own in data.sources",
            )
        elif not self.has_sampler and not self.has_data and self.defines(SAMPLER_FUNCTION):
            need("python.sampler", True)
            self.refuse_unless_accepted(
                "unused_functions",
                "Convoy does not call sampler()",
                "to enable it, set python.sampler = true",
            )

    def defines_report(self) -> bool:
        """The name is common, so `report` counts only if its second argument is `progress`."""
        function: Any = vars(self.module).get("report")
        if not accepts(function, REPORT_FUNCTION["report"]):
            return False
        return argument_names(function)[1:2] == ["progress"]

    def defines_decode(self) -> bool:
        """The name is common, so `decode` counts only if its first argument is `sample`."""
        return self.defines(["decode"]) and argument_names(self.module.decode)[:1] == ["sample"]

    def schedule_settings(self) -> list[object]:
        """The values that a scheduler may depend on. Existing checkpoints store a digest of the
        first two, so these must stay as they are.
        """
        return [self.parameters, self.steps, *self.arguments]

    def call(self, name: str, *arguments: Any) -> Any:
        """Calls a function of the contract. One that the script lacks returns None."""
        result = self.bound[name](*arguments) if name in self.bound else None
        # The script's own `except` may have caught a refusal.
        if self.refusals.is_enforced:
            self.refusals.enforce()
        return result

    def bind(
        self, function: Callable[..., Any], contract: tuple[str, ...] = ()
    ) -> Callable[..., Any]:
        """Returns a function that takes the values which `contract` names, and fills in all other
        arguments of `function`. Registers those as parameters.
        """
        provided = (*PROVIDED, *self.provided)
        arguments = Arguments(function, contract, provided)
        arguments.refuse_misplaced_settings(self.path.name, self.parameters)
        extra = arguments.extra()
        for argument in extra:
            if argument.name not in provided:
                default = as_json(argument.default)
                # `convoy new` writes defaults into the spec, where they apply to all functions. So
                # record none if two functions have different defaults.
                is_consistent = self.defaults.get(argument.name, default) == default
                self.defaults[argument.name] = default if is_consistent else None

        def bound(*values: Any) -> Any:
            filled = {argument.name: self.value_of(argument, function) for argument in extra}
            return arguments.call(values, filled)

        return bound

    def value_of(self, argument: inspect.Parameter, function: Callable[..., Any]) -> Any:
        name = argument.name
        if name in self.provided:
            return self.provided[name]
        if name in self.parameters:
            # TOML has no tuples, so if the value equals the default, pass the default itself to
            # keep its type.
            value = self.parameters[name]
            if not isinstance(value, list | dict):
                return value
            if value == as_json(argument.default):
                return argument.default
            return copy.deepcopy(value)
        if argument.default is not argument.empty:
            return argument.default
        subject = f"{self.path.name}: {getattr(function, '__name__', function)}() needs `{name}`"
        if name in PROVIDED:
            raise ScriptError(
                f"{subject}, which is not known yet when Convoy calls this function",
                hint="remove the argument",
            )
        raise ScriptError(
            subject,
            hint=f"give the argument a default, or pass `--set python.parameters.{name}=VALUE`",
        )

    def check_parameters(self) -> None:
        for name in self.parameters:
            if name not in self.defaults:
                if self.defaults:
                    known = f"its parameters are {', '.join(sorted(self.defaults))}"
                else:
                    known = "it has no parameters"
                raise ScriptError(
                    f"python.parameters.{name} is not a parameter of any function in "
                    f"{self.path.name}",
                    hint=known,
                    code=Code.UNKNOWN_KEY,
                )

    def modules(self) -> list[types.ModuleType]:
        """The imported modules of the job's code, beginning with the script."""
        folder = code_folder(self.path)
        modules = [self.module]
        for _, module in sorted(sys.modules.items()):
            if type(module) is not types.ModuleType or module is self.module:
                continue
            if is_code_in(str(vars(module).get("__file__")), folder):
                modules.append(module)
        return modules


# Adds the functions that a framework supplies to a script that has just been imported.
Adapt = Callable[[Script], None]


def as_json(value: object) -> Any:
    """The value as a job spec would hold it, or None if it can't."""
    try:
        return json.loads(json.dumps(value, allow_nan=False))
    except (TypeError, ValueError):
        return None
