"""Chooses the *adapter* for a Hugging Face or Lightning script: the code that builds the functions
that Convoy calls, such as `setup()` and `step()`, out of the framework's objects.

An adapter is imported only once it is chosen, because it imports libraries that other scripts may
not have installed.
"""

import sys

from convoy_worker.frameworks.step_log import find_uploads
from convoy_worker.process import versions
from convoy_worker.script.script import Script

LIGHTNING_PACKAGES = ("lightning", "pytorch_lightning")


def adapt(script: Script) -> None:
    """Adds the functions that an adapter supplies for Hugging Face or Lightning, if any."""
    # The script's call of `Trainer.train()` or `Trainer.fit()`, if it made one. `script.takeover`
    # has stopped the script there, before the Trainer's loop began.
    call = script.trainer_call
    if call and not call.is_lightning:
        # The only other Trainer that Convoy intercepts is Hugging Face's.
        check_version(script, versions.TRANSFORMERS, "transformers")
        from convoy_worker.frameworks.hugging_face import adapter

        adapter.adapt(script, call)
    elif call or needs_default_trainer(script):
        check_version(script, versions.LIGHTNING, imported_lightning_packages()[0])
        from convoy_worker.frameworks.lightning.adapter import adapt as adapt_lightning

        adapt_lightning(script)
    if call:
        find_uploads(script, call)


def needs_default_trainer(script: Script) -> bool:
    """Whether only a LightningModule can say how the script trains."""
    # The form is "loss" or "step", after the function that trains. A script that defines that
    # function itself needs no adapter, even if it imports Lightning.
    has_own_training = script.trainer_call or script.form in script.functions
    return not has_own_training and bool(imported_lightning_packages())


def imported_lightning_packages() -> list[str]:
    return [name for name in LIGHTNING_PACKAGES if name in sys.modules]


def check_version(script: Script, library: versions.Library, package: str) -> None:
    """Rejects an unsupported version of the imported `package`, and adds any notes about it."""
    installed = getattr(sys.modules[package], "__version__", "")
    library.require(installed)
    script.notes += library.notes(installed)
