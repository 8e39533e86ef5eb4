"""Tracks the `training` flag of each module and the `requires_grad` flag of each parameter. A
script may change these flags during training, so they are saved with the job's state.
"""

from collections.abc import Iterable

from torch import nn


class Flags:
    """`initial` holds the flags of the new model, and `saved` those that `restore` puts back. Both
    have the layout of `current`.
    """

    def __init__(self, model: nn.Module) -> None:
        self.modules = list(model.modules())
        self.parameters = list(model.parameters())
        self.initial = self.current()
        self.saved = self.initial

    def current(self) -> bytes:
        """One byte per module, followed by one byte per parameter."""
        return bytes(
            [module.training for module in self.modules]
            + [parameter.requires_grad for parameter in self.parameters]
        )

    def save(self) -> None:
        """Records the current flags as those to restore. Call this at the end of a step."""
        self.saved = self.current()

    def set(self, flags: Iterable[int]) -> None:
        self.saved = bytes(flags)
        self.restore()

    def restore(self) -> None:
        # `saved` begins with the modules' flags, so this `zip` stops before the parameters' flags.
        for module, flag in zip(self.modules, self.saved, strict=False):
            if module.training != flag:
                module.training = bool(flag)
        for parameter, flag in zip(self.parameters, self.saved[len(self.modules) :], strict=True):
            parameter.requires_grad = bool(flag)

    def changes(self) -> dict[int, int]:
        """The saved flags that differ from their initial values, by index. Only differences are
        stored, so that a new job from this checkpoint can start with different layers frozen.
        """
        return {index: flag for index, flag in enumerate(self.saved) if flag != self.initial[index]}

    def load_changes(self, changes: dict[int, int]) -> None:
        self.set(changes.get(index, flag) for index, flag in enumerate(self.initial))
