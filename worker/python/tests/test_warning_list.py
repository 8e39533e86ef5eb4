"""No warning admits a wrong result. A difference from the script on its own is refused, unless
`python.accept` names it. Whoever adds a warning lists it here, with why the result is still right.
"""

import ast
import re
from collections.abc import Iterator

from convoy_worker.process.errors import Code
from support import package

ONLY_A_LOG = "it concerns a logged value or an image, and the training is unchanged"
ONLY_SPEED = "it concerns speed or memory, and the results are the same"
CONVOY_SEEDS = "the function sets seeds, which Convoy does for each batch"
LIKE_THE_LIBRARY = "the library would not use it either"

# By code, and then by the module and function that warn.
REASONS = {
    Code.CHANGED_CODE: {
        "diagnostics.checks.new_warnings": "it reports the user's own edit during the job",
        "script.sources.on_import": "the module is the user's; only an edit would go unnoticed",
    },
    Code.FILE_ACCESS: {
        "training.hook_copies.update": "the original stays, and each later step tries again",
        "training.kept_metrics.save": "the job's own record of its metrics is unaffected",
        "training.reports.save_images": ONLY_A_LOG,
        "training.reports.save_model_files": "each later evaluation tries again",
    },
    Code.IGNORED_CODE: {
        "data.pipelines.stream.describe_differences": CONVOY_SEEDS,
        "data.pipelines.stream.install_batching": "the pipeline forms its batches as written",
        "data.pipelines.stream.with_own_function": "the user has written decode() to replace it",
        "frameworks.hugging_face.unsupported.report_saving_callbacks": (
            "the hook runs, and Convoy keeps the checkpoint"
        ),
        "frameworks.hugging_face.unsupported.warn_of_ignored_code": "these only log",
        "frameworks.lightning.hooks.uncompiled_module": ONLY_SPEED,
        "frameworks.lightning.loaders.check_worker_init": CONVOY_SEEDS,
        "frameworks.step_log.add_image": ONLY_A_LOG,
        "script.script.note_unused_functions": "report() must not change the training",
        "state.schedules.parse_schedule": LIKE_THE_LIBRARY,
        "tensors.compilation.initialize": ONLY_SPEED,
    },
    Code.INVALID_DATA: {
        "data.decoding.log_skipped": "data.on_broken asks for it, and the audit counts the samples",
    },
    Code.INVALID_VALUE: {
        "script.refusals.warn_of_unused_names": "a misspelled name accepts nothing",
        "training.kept_metrics.choose": "the job fails if the metric is really missing",
    },
    Code.MACHINE_RESOURCES: {
        "ranks.checks.plan_memory": ONLY_SPEED,
        "ranks.libraries.accelerate.report_foreign": ONLY_SPEED,
        "ranks.runner.capture": ONLY_SPEED,
        "state.sharded_optimizer.ordinary_optimizer": ONLY_SPEED,
        "tensors.kernel_settings.warn_if_slow": "the spec asks for that precision",
    },
    Code.NONDETERMINISTIC: {
        "data.sample_check.judge": (
            "a second difference fails the job, unless the spec asks for no equal bits or no checks"
        ),
        "diagnostics.trial.report": "the script's own validation is just as random",
    },
    Code.SCRIPT_CONTRACT: {
        "training.logged_values.__init__": ONLY_A_LOG,
        "training.reports.save_images": ONLY_A_LOG,
    },
    Code.STATE_MISMATCH: {
        "ranks.fork.warn_of_other_ranks": "the user has asked for another number of ranks",
    },
    Code.UNSAVED_STATE: {
        "diagnostics.checks.judge": "the results were equal although these attributes differed",
        "diagnostics.checks.new_warnings": (
            'with "bitwise", each checkpoint checks that no result depends on these attributes'
        ),
    },
    Code.UNSUPPORTED_FEATURE: {
        "diagnostics.trial.report": "checkpoints have that state, and a strict load says so",
    },
    # These have no code, or pass on one that is chosen elsewhere.
    None: {
        "finishing.prepare_process": "it prints the warnings of `World`",
        "finishing.train_again": "the later call trains as it does without Convoy",
        "frameworks.hugging_face.finishing.warn_of_lost_best": "the spec asks to keep no such step",
        "frameworks.job_result.restore_files": "it says under which name a file has been kept",
        "frameworks.lightning.finishing.check_first_rate": "the weights are those of the job",
        "frameworks.lightning.finishing.replace_lost_file": "the file's name has its real step",
        "frameworks.lightning.finishing.warn_of_lost_best": "the spec asks to keep no such step",
        "script.script.warn_of": "its callers are listed",
        "script.sources.on_import": "an error with the same text follows",
        "training.runner.warn": "it passes on the warnings of the Rust half",
    },
}


def calls_in(node: ast.AST, place: str, module: str) -> Iterator[tuple[str, ast.Call]]:
    """Yields each call with the name of the innermost function around it."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Call):
            yield place, child
        is_function = isinstance(child, ast.FunctionDef)
        yield from calls_in(child, f"{module}.{child.name}" if is_function else place, module)


def all_calls() -> Iterator[tuple[str, ast.Call]]:
    for name, source in package.sources().items():
        module = name.removeprefix("convoy_worker.")
        yield from calls_in(ast.parse(source), module, module)


def code_of(call: ast.Call) -> Code | None:
    if named := re.search(r"\bCode\.(\w+)", ast.unparse(call)):
        return Code[named[1]]
    # That is the default of `Script.warn_of`.
    return Code.CHANGED_TRAINING if ast.unparse(call.func).endswith("warn_of") else None


def test_every_warning_is_listed_with_a_reason():
    warning = re.compile(r"(.*\.)?(warn|warn_of|warning_log\.add)")
    found = {
        (code_of(call), place)
        for place, call in all_calls()
        if warning.fullmatch(ast.unparse(call.func))
    }
    listed = {(code, place) for code, places in REASONS.items() for place in places}
    assert found - listed == set(), "refuse this instead, or list why the result is right"
    assert listed - found == set(), "remove this from the list"


def test_manual_says_what_each_accepted_name_changes():
    refusal = re.compile(r"(.*\.)?(refuse|refuse_all|refuse_unless_accepted)")
    names = set()
    for _, call in all_calls():
        is_refusal = refusal.fullmatch(ast.unparse(call.func)) and len(call.args) > 1
        if is_refusal and isinstance(call.args[0], ast.Constant):
            names.add(call.args[0].value)
    pages = [package.ROOT / "docs/reference" / page for page in ("trainers.md", "pipelines.md")]
    manual = "".join(page.read_text() for page in pages)
    # Another function called `refuse` takes a description instead of a name.
    names = {name for name in names if re.fullmatch(r"[\w.]+", name)}
    assert {name for name in names if f"`{name}`" not in manual} == set()
