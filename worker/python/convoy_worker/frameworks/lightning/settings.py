"""Applies the keys of the spec that repeat or replace a setting of the Trainer."""

import sys
from typing import Any

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning import callbacks
from convoy_worker.frameworks.lightning.options import precision_of
from convoy_worker.frameworks.lightning.template import Template
from convoy_worker.frameworks.recipe import Recipe

MIXED_PRECISIONS = {"bf16": "bf16-mixed", "f16": "16-mixed"}


class Settings:
    def __init__(self, template: Template) -> None:
        """Changes the template's Trainer, so create this before copying it."""
        self.template = template
        self.recipe = Recipe(template.script)
        self.own_precision = precision_of(template.call)
        self.precision = self.choose("training.precision", self.own_precision)
        self.apply_clipping()
        self.apply_patience()

    def choose(self, key: str, own: Any) -> Any:
        """A default Trainer has no settings that the spec could contradict."""
        if self.template.script.is_main:
            return self.recipe.choose(key, own)
        return self.recipe.given(key)

    def apply_clipping(self) -> None:
        trainer = self.template.trainer
        own = None
        if trainer.gradient_clip_val and trainer.gradient_clip_algorithm != "value":
            own = float(trainer.gradient_clip_val)
        max_norm = self.choose("python.clip_norm", own)
        if max_norm != own:
            trainer.gradient_clip_val = max_norm
            trainer.gradient_clip_algorithm = None

    def apply_patience(self) -> None:
        """With `training.patience`, Convoy stops the job instead of the callback."""
        stopper = callbacks.plain_stopper(self.template.trainer)
        self.choose("training.patience", max(stopper.patience, 1) if stopper else None)
        if stopper and "patience" in self.template.script.training:
            stopper.patience = sys.maxsize

    def precision_plugin(self, trainer: Any) -> Any:
        """For a rank's Trainer: its own, unless the spec asks for another precision."""
        if self.precision == self.own_precision:
            return trainer.precision_plugin
        plugins = self.template.package.plugins
        # Lightning 2.1.0 has only the older name.
        mixed = getattr(plugins, "MixedPrecision", None) or plugins.MixedPrecisionPlugin
        return mixed(MIXED_PRECISIONS[self.precision], Rank.world.device.type)
