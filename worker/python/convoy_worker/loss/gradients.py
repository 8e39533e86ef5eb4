"""Sums the gradients of a worker's data shards (fixed parts of the batch), for a script without
`python.ranks`.

The sums are grouped into *buckets*. During the backward pass of the worker's last shard, each
bucket is handed to `link`, the Rust side, to be all-reduced with the other workers. A gradient's
*magnitude* is its largest absolute value.

A bucket is *idle* if no worker is expected to have a gradient for it, as with frozen layers;
`src/gradient_buckets.rs` decides that. An idle bucket has no memory, and is not submitted here. If
it gets a gradient after all, that is summed as usual, and Rust submits the bucket afterwards.
"""

import functools
import math

import convoy_native
import torch
from torch import Tensor

from convoy_worker.loss.bucket_sums import BucketSums
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.tensors.autograd_graph import used_leaves
from convoy_worker.tensors.gpu import digest_on
from convoy_worker.tensors.gradients import ABSENT, GradientHook
from convoy_worker.tensors.packing import Tensors


class GradientSums(BucketSums):
    """The sums of one run. Call `begin`, then `backward` for each shard, and `assign` once the
    buckets have been all-reduced.

    During `backward`, the buckets are processed in index order. `next_bucket` is the first one that
    this shard has not been added to, and it is ready once its set in `awaited` is empty.
    """

    def __init__(self, parameters: Tensors, device: torch.device, is_bitwise: bool) -> None:
        self.names = list(parameters)
        self.parameters = list(parameters.values())
        super().__init__(self.parameters, device, is_bitwise)
        # The script may change `requires_grad` later, but only these values are the same on all
        # workers, whenever they start.
        self.starts_frozen = [not parameter.requires_grad for parameter in self.parameters]
        self.hooks = [
            GradientHook(parameter, functools.partial(self.on_gradient, index))
            for index, parameter in enumerate(self.parameters)
        ]
        # Set during a backward pass whose gradients are summed.
        self.link: convoy_native.Link | None = None
        # While `LossChecks.backward_with_digests` sets this, it receives each gradient's digest.
        self.digests: dict[int, str] | None = None

    def arrange_buckets(self) -> list[int]:
        """Call between steps. Returns the buckets whose parameters were all frozen at the start."""
        self.arrange([int(not is_frozen) for is_frozen in self.starts_frozen])
        return [
            bucket
            for bucket, members in enumerate(self.members)
            if all(self.starts_frozen[index] for index in members)
        ]

    def begin(self, scales: list[float], limit: float, idle_buckets: list[int]) -> None:
        """Resets the sums for a new run.

        In "bitwise" mode the sums are integers: a gradient is multiplied by its parameter's entry
        in `scales` (a power of two), clamped to `-limit..limit`, and rounded. The Rust side chooses
        the scales from earlier magnitudes, and `limit` so that the sum of all shards fits an int32.
        """
        self.set_rounding(scales, limit)
        self.idle_buckets = idle_buckets
        # Each parameter's largest magnitude in this run; `ABSENT` until it has a gradient. A GPU
        # collects (parameter index, magnitude) in `gpu_magnitudes` until `complete_magnitudes`.
        self.magnitudes = [ABSENT] * len(self.parameters)
        self.gpu_magnitudes: list[tuple[int, Tensor]] = []
        for bucket in idle_buckets:
            self.release(bucket)
        # The buckets on a GPU that have got a gradient in this run. The others hold stale values.
        self.started_buckets: set[int] = set()

    def backward(self, loss: Tensor, link: convoy_native.Link, is_last: bool) -> None:
        """Adds the gradients of `loss`. For the last shard, submits each bucket to `link` as soon
        as it is complete.
        """
        expected = self.expected_parameters(loss, is_last)
        # For each bucket, the parameters whose gradients have yet to arrive in `on_gradient`.
        self.awaited = [expected.intersection(members) for members in self.members]
        self.link, self.is_last, self.next_bucket = link, is_last, 0
        try:
            if loss.requires_grad:
                loss.backward()
            # `on_gradient` has added buckets during the pass, up to the first incomplete one.
            while self.next_bucket < len(self.members):
                self.add_next_bucket()
        finally:
            self.link = None

    def expected_parameters(self, loss: Tensor, is_last: bool) -> set[int]:
        """The parameters that may get a gradient. In the last shard, waiting for an unused one
        would hold back the reduction of all later buckets.
        """
        trained = {
            index for index, parameter in enumerate(self.parameters) if parameter.requires_grad
        }
        used = used_leaves(loss) if is_last and len(self.members) > 1 else None
        if used is None:
            return trained
        return {index for index in trained if id(self.parameters[index]) in used}

    def on_gradient(self, index: int, _: Tensor) -> None:
        """Autograd calls this once it has set the `grad` of parameter `index`."""
        if self.link is None:
            return
        self.link.check()
        awaited = self.awaited[self.bucket_of[index]]
        if index not in awaited:
            raise ScriptError(
                f"model.{self.names[index]} got two gradients in one backward pass",
                hint="pass use_reentrant=False to torch.utils.checkpoint",
                code=Code.UNSUPPORTED_FEATURE,
            )
        awaited.remove(index)
        # All workers must submit the buckets in the same order, whatever order their gradients
        # arrive in.
        while self.next_bucket < len(self.members) and not self.awaited[self.next_bucket]:
            self.add_next_bucket()

    def add_next_bucket(self) -> None:
        """Moves the next bucket's gradients from the parameters into the sums."""
        bucket = self.next_bucket
        self.next_bucket += 1
        gradients = {
            index: self.take_gradient(index)
            for index in self.members[bucket]
            if self.parameters[index].grad is not None
        }
        if self.digests is not None:
            self.digests.update(
                (index, digest_on(self.device, [self.in_layout(index, gradient)]))
                for index, gradient in gradients.items()
            )
        if bucket in self.gpu_sums:
            self.add_on_gpu(bucket, gradients)
        elif bucket in self.buckets:
            self.add_on_cpu(bucket, gradients)
        # If an idle bucket got a gradient, the Rust side submits it later.
        if self.is_last and bucket not in self.idle_buckets:
            assert self.link
            self.link.submit(bucket)

    def take_gradient(self, index: int) -> Tensor:
        parameter = self.parameters[index]
        assert parameter.grad is not None
        self.allocate(self.bucket_of[index])
        gradient = parameter.grad
        parameter.grad = None
        return gradient

    def add_on_cpu(self, bucket: int, gradients: dict[int, Tensor]) -> None:
        for index in self.members[bucket]:
            # The sums are not cleared in `begin`: the first gradient overwrites its sum.
            is_first = self.magnitudes[index] == ABSENT
            if index in gradients:
                magnitude = self.add_one_on_cpu(index, gradients[index], is_first)
                self.record(index, magnitude)
            elif is_first and self.is_last:
                # No shard had a gradient, so clear the previous step's values.
                self.parts[index].zero_()

    def add_on_gpu(self, bucket: int, gradients: dict[int, Tensor]) -> None:
        is_first = bucket not in self.started_buckets
        if gradients:
            self.started_buckets.add(bucket)
            # The magnitudes stay on the GPU for now, because reading them would wait for it.
            magnitudes = self.add_all_on_gpu(bucket, gradients, is_first)
            self.gpu_magnitudes.extend(zip(gradients, magnitudes, strict=True))
        elif is_first and self.is_last:
            self.buckets[bucket].zero_()

    def record(self, index: int, magnitude: float) -> None:
        """Keeps the parameter's largest magnitude over the shards. NaN counts as infinity."""
        if math.isnan(magnitude):
            self.magnitudes[index] = math.inf
        else:
            self.magnitudes[index] = max(self.magnitudes[index], magnitude)

    def unread_magnitudes(self) -> Tensor:
        """The magnitudes that are still on a GPU, for `complete_magnitudes`."""
        if not self.gpu_magnitudes:
            return torch.empty(0, device="cpu")
        return torch.stack([value for _, value in self.gpu_magnitudes]).float()

    def complete_magnitudes(self, unread: list[float]) -> list[float]:
        """Each parameter's largest magnitude, or `ABSENT` if it had no gradient. `unread` holds the
        values of the tensor that `unread_magnitudes` returned.
        """
        for (index, _), magnitude in zip(self.gpu_magnitudes, unread, strict=True):
            self.record(index, magnitude)
        return self.magnitudes

    def assign(self, is_present: list[bool], loss_scale: float) -> None:
        """Makes the reduced sums the gradients of the parameters. `is_present` says for each
        parameter whether any worker had a gradient for it.
        """
        present = [index for index, has_gradient in enumerate(is_present) if has_gradient]
        self.to_floats(present)
        if loss_scale != 1 and present:
            torch._foreach_div_([self.views[index] for index in present], loss_scale)
        for index, parameter in enumerate(self.parameters):
            if is_present[index]:
                # Detached, so that an optimizer that assigns to `grad.data` can't move the view.
                parameter.grad = self.views[index].detach().to(parameter.dtype)
            else:
                parameter.grad = None
