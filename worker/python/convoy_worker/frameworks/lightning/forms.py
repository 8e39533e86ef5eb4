"""Connects a LightningModule to the functions that Convoy calls in a script.

Automatic optimization uses the "loss" form, in which Convoy updates the weights. Manual
optimization uses the "step" form, in which the script does. That form runs the real Trainer of a
script that calls `fit()`, and `choice` requires it wherever the other would differ.
"""

from convoy_worker.frameworks.lightning.adapter import Adapter
from convoy_worker.frameworks.lightning.choice import check_loss_form
from convoy_worker.frameworks.lightning.loop.adapter import LoopAdapter
from convoy_worker.frameworks.lightning.main import MainAdapter
from convoy_worker.frameworks.lightning.manual import ManualOptimization
from convoy_worker.frameworks.lightning.refusals import refuse_unsupported_settings
from convoy_worker.process.errors import ScriptError
from convoy_worker.script.script import Script
from convoy_worker.script.stated_batch import suggest_seed
from convoy_worker.script.terms import LIGHTNING


def adapt(script: Script) -> None:
    """Adds the functions to `script`. Its own optional functions take precedence over hooks."""
    call = script.trainer_call
    if call:
        refuse_unsupported_settings(script, call)
        suggest_seed()
        if script.form == "step":
            LoopAdapter(script, call).install()
            return
        check_loss_form(script, call)
    adapter = MainAdapter(script, call) if call else Adapter(script)
    functions = script.functions
    # Even without a Trainer, the module's hooks may supply the data and the optimizer.
    if "dataset" not in functions:
        script.terms = script.terms._replace(padding_cure=LIGHTNING.padding_cure)
    if "optimizer" not in functions:
        script.terms = script.terms._replace(other_model_cure=LIGHTNING.other_model_cure)
    # With ranks, pass the module to `evaluate`, and not the whole state dict of the rank.
    script.select_evaluated = lambda state: state["model"]
    if script.form == "step":
        manual = ManualOptimization(adapter)
        functions.update(setup=manual.setup, step=manual.step)
    else:
        functions.update(model=adapter.model, loss=adapter.loss)
        script.skip_loss = adapter.skip_loss
        functions.setdefault("optimizer", adapter.optimizer)
    if script.has_sampler:
        functions.setdefault("sampler", adapter.sampler)
    # `has_data` means that the spec's [data] table supplies the data instead of the script.
    if not script.has_data:
        functions["dataset"] = lambda: adapter.training_split.dataset
        functions["validation_dataset"] = adapter.validation_dataset
        functions["collate"] = lambda samples: adapter.training_split.collate(samples)
        functions.setdefault("validation_collate", adapter.validation_collate)
    if "evaluate" not in functions:
        if "metrics" in functions or "summarize" in functions:
            raise ScriptError(
                "metrics() and summarize() need evaluate(model, batch, metrics)",
                hint="define it, or keep the metrics in the LightningModule",
            )
        functions.update(
            evaluate=adapter.evaluate, metrics=adapter.metrics, summarize=adapter.summarize
        )
