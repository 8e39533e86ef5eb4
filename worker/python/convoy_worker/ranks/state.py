"""Saves and restores the state of one rank, which is the dict that a script's `setup()` returns.

The state is converted to named tensors in three parts. The *weights* and the *shared* part
(optimizers and schedulers) must be equal on all ranks between steps. The *private* part holds
everything else, such as buffers, and may differ between ranks.

A *path*, such as `optimizers.0`, names an entry of the dict; see `state_parts`.
"""

import json
from collections.abc import Container, Iterator
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from convoy_worker.distributed import pending_gradients
from convoy_worker.distributed.data_parallel import unwrapped
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError, list_names
from convoy_worker.ranks.encoding import RankDecoder, RankEncoder
from convoy_worker.ranks.groups import GROUPS, ParameterGroups, count_lambdas, stored_groups
from convoy_worker.ranks.libraries.state import LibraryState
from convoy_worker.ranks.members import Members
from convoy_worker.ranks.moments import EncodedMoments, SharedEncoder
from convoy_worker.ranks.state_parts import StateParts, is_scheduler, join
from convoy_worker.ranks.state_values import StateValues
from convoy_worker.ranks.structure import StructureCheck
from convoy_worker.ranks.tracking.tracker import TRACKED, Tracker
from convoy_worker.state.encoding import Decoder, Encoder
from convoy_worker.state.flags import Flags
from convoy_worker.state.format import MODEL_PREFIX, check_dtypes, check_shapes, load_entries
from convoy_worker.state.optimization import load_optimizer, parameters_of
from convoy_worker.state.optimizer_wrappers import is_optimizer
from convoy_worker.state.quantizers import prepare_quantized_modules
from convoy_worker.state.sharded_model import refuse_sharded_parameters
from convoy_worker.tensors.packing import Tensors, is_expanded, storage_address


class Captured(NamedTuple):
    """A rank's state as tensors. Weights and buffers have the same names as in a checkpoint."""

    weights: Tensors
    shared: Tensors
    private: Tensors


class Description(NamedTuple):
    # The parameters and the buffers of all `state_dict`s.
    weights: Tensors
    buffers: Tensors
    # The rest of the private part, not yet encoded.
    private: dict[str, Any]


class RankState:
    def __init__(self, root: dict[str, Any], rank: Rank, global_ids: Container[int]) -> None:
        """`root` is the dict that `setup()` has just returned. `global_ids` identifies the objects
        that are reachable from the script's globals, which all of a worker's ranks share.
        """
        self.root = root
        self.rank = rank
        # A Trainer script has one. It also saves the modules' attributes, and which tensors they
        # have under which names.
        self.tracker = next((entry for entry in root.values() if isinstance(entry, Tracker)), None)
        # The dict as `setup()` left it, sorted into objects with a `state_dict` and plain values.
        self.initial = StateParts(root, searches_modules=not self.tracker)
        objects = self.initial.objects
        modules = {path: value for path, value in objects.items() if isinstance(value, nn.Module)}
        parameters = {path: value for path, value in objects.items() if isinstance(value, Tensor)}
        self.optimizers = {path: value for path, value in objects.items() if is_optimizer(value)}
        self.schedulers = {path: value for path, value in objects.items() if is_scheduler(value)}
        classified = {*modules, *parameters, *self.optimizers, *self.schedulers}
        # The remaining objects with a `state_dict`, such as a GradScaler.
        self.others = {path: value for path, value in objects.items() if path not in classified}
        self.libraries = LibraryState(rank, self.others)
        if not modules and not parameters:
            raise ScriptError(
                "the dict that setup() returns has no torch.nn.Module", hint="add your models to it"
            )
        modules = outermost(modules)
        owned = {id(parameter) for module in modules.values() for parameter in module.parameters()}
        # The parameters that belong to no module.
        self.parameters = {
            path: parameter for path, parameter in parameters.items() if id(parameter) not in owned
        }
        # The modules, keyed by the prefix of their weights' names. A single module gets no prefix,
        # so that the saved weights load directly into it.
        is_single = len(modules) == 1 and not self.parameters
        self.modules = {
            "" if is_single else f"{path}.": unwrapped(module) for path, module in modules.items()
        }
        for path, module in modules.items():
            refuse_sharded_parameters(path, module)
            prepare_quantized_modules(module)
        # The latest result of `members`.
        self.listed_members = Members(self.modules, self.parameters)
        self.encoded_moments: dict[str, EncodedMoments] = {}
        # The `training` and `requires_grad` flags within each module.
        self.flags = {path: Flags(module) for path, module in modules.items()}
        # `Snapshot` stores this list, and checks that a loaded state has the same one.
        self.order = self.list_optimized_parameters()
        # Saves and restores the entries without a `state_dict`, such as counters and tensors.
        self.values = StateValues(self.initial, global_ids)
        self.refuse_views_of_modules()
        self.initial_members = self.members()
        self.groups = ParameterGroups(self.optimizers, self.initial_members.parameters)
        self.lambda_counts = count_lambdas(self.schedulers)
        if self.tracker:
            named = {prefix.removesuffix(".") or "model": m for prefix, m in self.modules.items()}
            saved = self.optimizers | self.schedulers | self.others
            self.tracker.start(named, saved, self.initial_members.tensors)
        # The paths of objects that can't be stored. A restored rank keeps the ones from its own
        # `setup()`.
        self.constant_paths = set(RankEncoder(self.describe().private).objects)
        self.structure = StructureCheck(self.initial_members)
        # The buffers that must stay finite. Others, such as attention masks, contain infinities
        # from the start, and an empty one may get them when a quantizer resizes it.
        self.finite_buffers = {
            name
            for name, buffer in self.named_buffers()
            if buffer.is_floating_point() and buffer.numel() and buffer.isfinite().all()
        }

    def refuse_views_of_modules(self) -> None:
        """Rejects an entry that shares a module's memory, which would be saved again per rank."""
        module_tensors = (*self.named_parameters(), *self.named_buffers())
        storages = {storage_of(tensor) for _, tensor in module_tensors} - {None}
        for path, values in self.initial.values.items():
            for key, value in values.items():
                if any(storage_of(leaf) in storages for leaf in tree_leaves(value)):
                    raise ScriptError(
                        f"the state entry {join(path, key)} shares memory with a module",
                        hint="clone() it, or read it from the module in each step",
                    )

    def saved_ids(self) -> set[int]:
        """The ids of objects that are saved with the state, even if a module also holds them. The
        checks skip these when they search for unsaved attributes.
        """
        originals = self.values.originals.remaining()
        saved = [*originals, *self.schedulers.values(), *self.others.values()]
        return {id(value) for value in saved + self.libraries.objects()}

    def members(self) -> Members:
        if not self.listed_members.is_current():
            self.listed_members = Members(self.modules, self.parameters)
        return self.listed_members

    def stable_members(self) -> Members:
        """The latest `members`, or the initial ones if steps may rename them, as pruning does."""
        return self.initial_members if self.tracker else self.listed_members

    def weights(self) -> Tensors:
        """The same as `Captured.weights`."""
        return self.members().entries().weights

    def named_modules(self) -> Iterator[tuple[str, nn.Module]]:
        for prefix, module in self.modules.items():
            yield from module.named_modules(prefix=prefix.removesuffix("."))

    def named_parameters(self) -> Iterator[tuple[str, Tensor]]:
        return iter(self.members().parameters)

    def named_buffers(self) -> Iterator[tuple[str, Tensor]]:
        return iter(self.members().buffers)

    def optimized_parameters(self) -> list[Tensor]:
        """The parameters of all optimizers, each listed once."""
        by_id: dict[int, Tensor] = {}
        for optimizer in self.optimizers.values():
            for parameter in parameters_of(optimizer):
                by_id[id(parameter)] = parameter
        return list(by_id.values())

    def list_optimized_parameters(self) -> list[str]:
        """Lists each optimizer's parameters in order, since its state is indexed by position."""
        names = {id(parameter): name for name, parameter in self.named_parameters()}
        order = []
        for path, optimizer in self.optimizers.items():
            outside = [weight for weight in parameters_of(optimizer) if id(weight) not in names]
            if outside and self.tracker:
                raise ScriptError(
                    f"the Trainer's optimizer updates a tensor of shape {list(outside[0].shape)} "
                    "that is not a parameter of the model, so checkpoints would lack it",
                    hint="before training, make it or its module an attribute of the model, as in "
                    "`model.criterion = criterion`",
                    code=Code.UNSAVED_STATE,
                )
            if outside:
                raise ScriptError(
                    f"the optimizer {path!r} updates a tensor that is not in the dict that "
                    "setup() returns",
                    hint="add its module, or add the tensor as an nn.Parameter",
                    code=Code.UNSAVED_STATE,
                )
            order.append(f"{path} ({type(optimizer).__name__})")
            for parameter in parameters_of(optimizer):
                order.append(f"{path}: {names[id(parameter)]}")
        return order

    def lacks_moments_of(self, optimizer: Any) -> bool:
        """Whether `optimizer` is missing from the state but has moments for the state's weights."""
        # A wrapper, such as accelerate's, shares its groups with the inner optimizer, so it counts
        # as saved.
        if any(optimizer.param_groups is saved.param_groups for saved in self.optimizers.values()):
            return False
        if self.tracker and self.tracker.holds(optimizer):
            return False
        return any(optimizer.state.get(parameter) for _, parameter in self.named_parameters())

    def capture(self, with_shared: bool = True, members: Members | None = None) -> Captured:
        """Returns the state without copying its tensors. Pass `members` if they are at hand."""
        members = members or self.members()
        self.structure.require_same(self.stable_members())
        weights, buffers, private = self.describe(members)
        if self.tracker:
            private[TRACKED] = self.tracker.describe(members.tensors)
        check_dtypes(weights | buffers)
        shared = {}
        if with_shared:
            shared = SharedEncoder(self.describe_shared(), self.encoded_moments).tensors
        encoder = RankEncoder(private)
        # The objects that can't be stored, and that a new rank would not get from `setup()`.
        added = [
            path.removeprefix("state.values.").lstrip(".")
            for path in encoder.objects
            if path not in self.constant_paths
        ]
        if added:
            raise ScriptError(
                f"a step puts an object into {list_names(added)}, which can't be stored in a "
                "checkpoint",
                hint="use only tensors, numbers, strings, lists and dicts",
                code=Code.UNSAVED_STATE,
            )
        return Captured(weights, shared, buffers | encoder.tensors)

    def describe_shared(self) -> dict[str, Any]:
        schedulers = {
            path: dict(sorted(scheduler.state_dict().items()))
            for path, scheduler in self.schedulers.items()
        }
        optimizers = {path: optimizer.state_dict() for path, optimizer in self.optimizers.items()}
        changes = self.groups.changes(self.stable_members().parameters)
        if changes and not self.tracker and count_lambdas(self.schedulers) != self.lambda_counts:
            raise ScriptError(
                "a step adds a function to a scheduler's lr_lambdas, which can't be saved",
                hint="create all parameter groups in setup(), and toggle requires_grad",
                code=Code.UNSAVED_STATE,
            )
        return optimizers | schedulers | ({GROUPS: json.dumps(changes)} if changes else {})

    def describe(self, members: Members | None = None) -> Description:
        """Collects all but the shared part and the tracker's. This also records the current flags
        in `self.flags`, and the replaced entries in `self.values`. Pass `members` if at hand.
        """
        members = members or self.members()
        entries = members.entries()
        for flags in self.flags.values():
            flags.save()
        parts = self.current_parts()
        objects = {path: value.state_dict() for path, value in self.others.items()}
        private = {
            "extra": entries.extra,
            "buffers": entries.non_persistent,
            # The gradients that were accumulated, but that no optimizer has applied yet.
            "gradients": pending_gradients.describe(members.parameters),
            "changed_flags": {path: flags.changes() for path, flags in self.flags.items()},
            # For each DDP module, whether its next forward pass copies the buffers from rank 0.
            "syncs_buffers": [average.syncs_buffers for average in self.rank.averages],
            "objects": objects | self.libraries.describe(),
            **self.values.describe(parts),
        }
        return Description(entries.weights, entries.buffers, private)

    def current_parts(self) -> StateParts:
        """Splits the state again, and fails if its objects or containers have changed."""
        parts = StateParts(self.root, self.initial.containers, not self.tracker)
        before = self.initial.objects
        changed = [
            path
            for path in {**before, **parts.objects}
            if before.get(path) is not parts.objects.get(path)
        ]
        changed += sorted(parts.containers.keys() ^ self.initial.containers.keys())
        # A replaced tuple is a change too, because a restore can't modify a tuple in place.
        changed += [
            path
            for path, value in parts.containers.items()
            if isinstance(value, tuple) and value is not self.initial.containers.get(path)
        ]
        if changed:
            raise ScriptError(
                f"a step adds, replaces or removes {list_names(changed)} in the state",
                hint="create all modules, optimizers and objects in setup(), and keep only "
                "tensors, numbers, strings, lists and dicts in other entries",
                code=Code.UNSUPPORTED_FEATURE,
            )
        return parts

    @torch.no_grad()
    def restore(self, state: Captured) -> None:
        # The current state supplies the expected shapes, and the objects that are not stored.
        current = self.describe()
        unstored_objects = RankEncoder(current.private).objects
        decoder = RankDecoder(state.private, Rank.world.device, unstored_objects)
        private = decoder.value
        self.groups.restore(stored_groups(state.shared), self.stable_members().parameters)
        assignments = []
        if self.tracker:
            assignments = self.tracker.restore(
                private[TRACKED], self.members().tensors, Rank.world.device
            )
            # The modules may have other tensors now.
            current = self.describe()
        # `capture` puts the persistent buffers beside the encoded private part, not inside it.
        stored_buffers = {
            name: tensor for name, tensor in state.private.items() if name.startswith(MODEL_PREFIX)
        }
        tensors = state.weights | stored_buffers
        non_persistent = current.private["buffers"]
        expected = current.weights | current.buffers | non_persistent
        check_shapes(expected, tensors | private["buffers"], "setup()")
        for prefix, module in self.modules.items():
            load_entries(module, prefix, tensors, private["extra"])
        for path, parameter in self.parameters.items():
            parameter.copy_(tensors[MODEL_PREFIX + path])
        for name, buffer in non_persistent.items():
            # The result of `expand` can't be written to, so it counts as a constant.
            if not is_expanded(buffer):
                buffer.copy_(private["buffers"][name])
        if self.tracker:
            self.tracker.assign(assignments)
        for path, flags in self.flags.items():
            flags.load_changes(private["changed_flags"][path])
        pending_gradients.restore(self.named_parameters(), private["gradients"])
        self.rank.clearing_check.end()
        # A process that only reads the state has no averages.
        syncs = private["syncs_buffers"] if self.rank.is_trained else []
        for average, syncs_buffers in zip(self.rank.averages, syncs, strict=self.rank.is_trained):
            average.syncs_buffers = syncs_buffers
        for path, value in self.others.items():
            value.load_state_dict(private["objects"][path])
        self.libraries.restore(private["objects"])
        self.values.restore(self.current_parts(), private)
        decoder.load_object_states()
        self.restore_shared(self.decode_shared(state.shared))

    def decode_shared(self, shared: Tensors) -> Decoder:
        decoder = Decoder(shared, Rank.world.device, Encoder(self.describe_shared()).objects)
        decoder.value = self.libraries.schedules | decoder.value
        return decoder

    def restore_shared(self, decoder: Decoder) -> None:
        self.load_optimizers(decoder.value)
        for path, scheduler in self.schedulers.items():
            scheduler.load_state_dict(decoder.value[path])
        decoder.load_object_states()

    def load_optimizers(self, states: dict[str, Any]) -> None:
        for path, optimizer in self.optimizers.items():
            load_optimizer(optimizer, states[path])


def outermost(modules: dict[str, nn.Module]) -> dict[str, nn.Module]:
    """Leaves out modules that are part of another module, such as `model_without_ddp`."""
    inner = {
        id(part) for module in modules.values() for part in module.modules() if part is not module
    }
    return {path: module for path, module in modules.items() if id(module) not in inner}


def storage_of(value: Any) -> int | None:
    return storage_address(value) if isinstance(value, Tensor) and value.numel() else None
