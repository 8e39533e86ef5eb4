"""The `training` and `requires_grad` flags of a model, which are part of a job's state."""

from collections.abc import Iterable

from torch import nn


class Flags:
    def __init__(self, model: nn.Module) -> None:
        self.modules = list(model.modules())
        self.parameters = list(model.parameters())
        self.initial = self.current()
        self.saved = self.initial

    def current(self) -> bytes:
        return bytes([module.training for module in self.modules] + [parameter.requires_grad for parameter in self.parameters])

    def save(self) -> None:
        """Makes the flags part of the state, as a step has left them."""
        self.saved = self.current()

    def set(self, flags: Iterable[int]) -> None:
        self.saved = bytes(flags)
        self.restore()

    def restore(self) -> None:
        for module, flag in zip(self.modules, self.saved, strict=False):
            if module.training != flag:
                module.training = bool(flag)
        for parameter, flag in zip(self.parameters, self.saved[len(self.modules) :], strict=True):
            parameter.requires_grad = bool(flag)

    def changes(self) -> dict[int, int]:
        """Relative to the start, so that a fork may begin with other layers frozen."""
        return {index: flag for index, flag in enumerate(self.saved) if flag != self.initial[index]}

    def load_changes(self, changes: dict[int, int]) -> None:
        self.set(changes.get(index, flag) for index, flag in enumerate(self.initial))
