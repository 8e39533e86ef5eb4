"""The deterministic kernels for GPUs give PyTorch's results. The tests register them for the CPU,
after they have computed the expected values with its own kernels.
"""

import functools
import importlib.util
import itertools
import math
import runpy
import warnings

import pytest
import torch
from convoy_worker import patches
from convoy_worker.tensors.deterministic_kernels import KERNELS, register_kernels
from convoy_worker.tensors.kernel_settings import KernelSettings
from support.gradients import assert_same_as_pytorch, normal, results_of
from support.package import ROOT
from support.projects import SPEC
from torch.nn import functional

PADDINGS = ("zeros", "border", "reflection")
# Shapes of images and of their grids.
PLANES = [((2, 3, 5, 7), (2, 4, 3, 2)), ((1, 1, 1, 2), (1, 1, 9, 2)), ((3, 5, 1, 1), (3, 2, 1, 2))]
VOLUMES = [((2, 3, 4, 1, 5), (2, 3, 2, 5, 3)), ((1, 2, 3, 5, 2), (1, 1, 7, 3, 3))]


def samplers(modes):
    for mode, padding, align in itertools.product(modes, PADDINGS, (False, True)):
        yield functools.partial(
            functional.grid_sample, mode=mode, padding_mode=padding, align_corners=align
        )


def registrations(dispatch_key):
    """For each operator, the lines that say where its kernels were registered."""
    dumps = [torch._C._dispatch_dump(f"aten::{name}").splitlines() for name in KERNELS]
    return [[line for line in dump if line.startswith(dispatch_key)] for dump in dumps]


@pytest.mark.parametrize(
    ("shapes", "modes"),
    [(PLANES, ["bilinear", "nearest", "bicubic"]), (VOLUMES, ["bilinear", "nearest"])],
)
def test_grid_sample_has_the_same_gradients_inside_and_far_outside_the_image(shapes, modes):
    cases = itertools.product(samplers(modes), shapes, (0.5, 4))
    assert_same_as_pytorch(
        [
            (sample, normal(*image), normal(*grid) * spread)
            for sample, (image, grid), spread in cases
        ]
    )


def test_grid_sample_has_the_same_gradients_on_the_centers_and_edges_of_pixels():
    steps = torch.arange(-24, 25, dtype=torch.float64) / 8
    grid = torch.cartesian_prod(steps, steps).view(1, 49, 49, 2)
    modes = ["bilinear", "nearest", "bicubic"]
    assert_same_as_pytorch([(sample, normal(1, 2, 4, 5), grid) for sample in samplers(modes)])


def test_grid_sample_accepts_any_layout_no_samples_and_inputs_without_a_gradient():
    sample = functools.partial(functional.grid_sample, align_corners=False)
    images, grid = normal(2, 3, 5, 7), normal(2, 4, 3, 2)
    assert_same_as_pytorch(
        [
            (sample, images.contiguous(memory_format=torch.channels_last), grid.transpose(1, 2)),
            (sample, images[:1].expand_as(images), grid[:1].expand_as(grid)),
            (sample, images[:0], grid[:0]),
            (lambda leaf: sample(leaf, grid), images),
            (lambda leaf: sample(images, leaf), grid),
        ]
    )


@pytest.mark.parametrize("value", [math.nan, math.inf, -math.inf, 1e30])
def test_point_without_a_position_in_the_image_adds_nothing_to_any_gradient(value):
    images, grid, gradient = normal(1, 2, 4, 5), normal(1, 3, 3, 2), normal(1, 2, 3, 3)
    backward = torch.ops.aten.grid_sampler_2d_backward
    gradient[0, :, 1, 1] = 0
    expected = [backward(gradient, images, grid, mode, 0, False, [True] * 2) for mode in range(3)]
    register_kernels("CPU")
    grid[0, 1, 1, 0] = value
    # Such a point samples zero, where a square root has an infinite derivative.
    gradient[0, :, 1, 1] = math.inf
    actual = [backward(gradient, images, grid, mode, 0, False, [True] * 2) for mode in range(3)]
    torch.testing.assert_close(actual, expected)


def test_infinite_position_samples_the_border_and_no_padding_fails_on_nan():
    images, grid = normal(1, 2, 4, 5), normal(1, 3, 3, 2)
    sample = functools.partial(functional.grid_sample, padding_mode="border", align_corners=False)
    grid[0, 0, 0] = 9
    expected = results_of(sample, images, grid)
    register_kernels("CPU")
    grid[0, 0, 0] = math.inf
    torch.testing.assert_close(results_of(sample, images, grid), expected)
    grid[0, 0, 0] = math.nan
    for any_sample in samplers(["bilinear", "nearest", "bicubic"]):
        _, *gradients = results_of(any_sample, images, grid)
        assert all(gradient.isfinite().all() for gradient in gradients)


def test_replacement_for_cudnn_is_bilinear_with_zeros_and_aligned_corners():
    images, grid = normal(2, 3, 5, 7), normal(2, 4, 3, 2)
    sample = functools.partial(functional.grid_sample, align_corners=True)
    _, *expected = results_of(sample, images, grid)
    register_kernels("CPU")
    gradient = normal(2, 3, 4, 3).bfloat16().double()
    actual = torch.ops.aten.cudnn_grid_sampler_backward(images, grid, gradient)
    torch.testing.assert_close(list(actual), expected)


def test_interpolation_has_the_same_gradients():
    kinds = [("linear", 1, False), ("trilinear", 3, False)]
    kinds += itertools.product(["bilinear", "bicubic"], [2], [False, True])
    calls = []
    for (mode, axes, antialias), align in itertools.product(kinds, (False, True)):
        sizes = [{"size": size[:axes]} for size in [(7, 11, 5), (1, 3, 9), (16, 11, 2), (3, 2, 1)]]
        factors = [{"scale_factor": factor} for factor in (2, 1.7, 0.45)]
        for target in sizes + factors:
            options = {"mode": mode, "align_corners": align, "antialias": antialias, **target}
            resize = functools.partial(functional.interpolate, **options)
            calls.append((resize, normal(2, 3, *(7, 11, 5)[:axes])))
    assert_same_as_pytorch(calls)


def test_adaptive_average_pooling_has_the_same_gradients():
    calls = []
    for axes, size in itertools.product((1, 2, 3), [(3, 4, 2), (7, 1, 5), (10, 13, 3), (2, 6, 11)]):
        pool = getattr(functional, f"adaptive_avg_pool{axes}d")
        images = normal(2, 3, *(7, 11, 5)[:axes])
        pool_to_size = functools.partial(pool, output_size=size[:axes])
        calls += [(pool_to_size, images), (pool_to_size, images[0])]
    assert_same_as_pytorch(calls)


def test_padding_has_the_same_gradients_even_if_it_crops():
    widths = [(1, 2, 0, 3, 4, 4), (4, 4, 0, 0, 1, 0), (-1, 3, 2, -2, -1, -1), (4, -3, 1, 1, 0, 2)]
    calls = []
    for axes, mode, pad in itertools.product((1, 2, 3), ("reflect", "replicate"), widths):
        images = normal(2, 3, *(6, 7, 5)[-axes:])
        pad_images = functools.partial(functional.pad, pad=pad[: 2 * axes], mode=mode)
        calls += [(pad_images, images), (pad_images, images[0])]
    assert_same_as_pytorch(calls)


def test_cross_entropy_of_pixels_has_the_same_value_and_gradient():
    labels = torch.arange(30).view(2, 3, 5) % 4
    calls = []
    for reduction, weight, ignored, target in itertools.product(
        ("none", "mean", "sum"), (None, normal(4).abs()), (-100, 2), (labels, labels * 0 + 2)
    ):
        options = {"weight": weight, "ignore_index": ignored, "reduction": reduction}
        loss = functools.partial(functional.cross_entropy, **options)
        calls.append((functools.partial(loss, target=target), normal(2, 4, 3, 5)))
        calls.append((functools.partial(loss, target=target[:, 0]), normal(2, 4, 5)))
    assert_same_as_pytorch(calls)


def test_cross_entropy_of_pixels_still_rejects_wrong_labels():
    register_kernels("CPU")
    labels = torch.zeros(2, 3, 5, dtype=torch.int64)
    for wrong in (labels + 4, labels - 1, labels[:, :2], labels.int()):
        with pytest.raises(RuntimeError, match=r"out of bounds|target"):
            functional.cross_entropy(normal(2, 4, 3, 5), wrong)


# One call of each kind, for images of the shape (2, 3, 5, 7).
GRID = normal(2, 30, 30, 2).bfloat16()
EXAMPLES = [
    lambda x: functional.grid_sample(x, GRID.to(x.dtype), align_corners=False),
    lambda x: functional.interpolate(x, (31, 9), mode="bicubic"),
    lambda x: functional.adaptive_avg_pool2d(x, (3, 4)),
    lambda x: functional.pad(x, (1, 2, 3, 0), mode="reflect"),
    lambda x: functional.nll_loss(x, torch.ones(2, 5, 7, dtype=torch.int64)),
    lambda x: functional.adaptive_max_pool2d(x, (5, 1)),
    lambda x: functional.max_pool3d(x, 2),
    lambda x: functional.max_unpool2d(*functional.max_pool2d(x, 1, return_indices=True), 1),
]


@pytest.mark.skipif(
    torch.__version__ < "2.11", reason="the CPU lacks forward passes for half types"
)
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_half_types_are_rounded_once_and_autocast_changes_nothing(dtype):
    register_kernels("CPU")
    images = normal(2, 3, 5, 7).bfloat16()
    for example in EXAMPLES:
        _, exact = results_of(example, images.float())
        _, rounded = results_of(example, images.to(dtype))
        torch.testing.assert_close(rounded, exact.to(dtype))
        with torch.autocast("cpu", dtype):
            assert torch.equal(results_of(example, images.float())[1], exact)


def test_second_derivatives_are_the_same():
    def gradient_of(example, images):
        return torch.autograd.grad(example(images).square().sum(), images, create_graph=True)[0]

    # PyTorch has no second derivative of `grid_sample`.
    images = normal(2, 3, 5, 7)
    assert_same_as_pytorch([(functools.partial(gradient_of, f), images) for f in EXAMPLES[1:]])


def backward_calls(gradient, images, grid):
    """Operators with their arguments, for a plane or a volume."""
    axes = images.dim() - 2
    sizes = (gradient, gradient.shape[2:], images.shape, False)
    yield f"grid_sampler_{axes}d_backward", (gradient, images, grid, 0, 0, False, [True, True])
    yield f"_adaptive_avg_pool{axes}d_backward", (gradient, images)
    yield f"replication_pad{axes}d_backward", (gradient, images, [0, 1] * axes)
    indices = torch.zeros_like(gradient, dtype=torch.int64)
    yield f"adaptive_max_pool{axes}d_backward", (gradient, images, indices)
    yield f"max_unpool{axes}d", (gradient, indices, [6] * axes, *[[1] * 3] * 2 * (axes - 2))
    if axes == 3:
        windows = (gradient, images, [2] * 3, [1] * 3, [1] * 3)
        yield "avg_pool3d_backward", (*windows, False, True, None)
        yield "max_pool3d_with_indices_backward", (*windows, [1] * 3, False, indices)
        yield "upsample_trilinear3d_backward", sizes
    else:
        yield "upsample_bilinear2d_backward", sizes
        yield "upsample_bicubic2d_backward", sizes
        yield "_upsample_bilinear2d_aa_backward", sizes


@pytest.mark.parametrize("axes", [2, 3])
def test_results_have_the_layouts_that_compiled_graphs_expect(axes):
    def strides(device, gradient_layout, image_layout):
        gradient = torch.zeros(2, 3, *[5] * axes, device=device).to(memory_format=gradient_layout)
        images = torch.zeros(2, 3, *[4] * axes, device=device).to(memory_format=image_layout)
        grid = torch.zeros(2, *[5] * axes, axes, device=device)
        found = {}
        for name, arguments in backward_calls(gradient, images, grid):
            result = getattr(torch.ops.aten, name)(*arguments)
            found[name] = (result[0] if "grid" in name else result).stride()
        return found

    register_kernels("CPU")
    channels_last = torch.channels_last if axes == 2 else torch.channels_last_3d
    for layouts in itertools.product([torch.contiguous_format, channels_last], repeat=2):
        assert strides("cpu", *layouts) == strides("meta", *layouts)


def test_long_compiled_graphs_call_the_kernels_and_do_not_trace_them():
    register_kernels("CPU")
    images = normal(2, 3, 5, 7)
    graphs = []

    def backend(graph, _inputs):
        graphs.append(graph.code)
        return graph

    for example in EXAMPLES:
        compiled = torch.compile(example, backend="aot_eager")
        torch.testing.assert_close(results_of(compiled, images), results_of(example, images))
    # The backward pass breaks the graph, so the kernel runs while Dynamo watches for new frames.
    torch.compile(lambda x: EXAMPLES[0](x).sum().backward(), backend=backend)(
        images.requires_grad_()
    )
    assert graphs
    assert not any("embedding_bag" in code for code in graphs)


@pytest.mark.parametrize(
    ("device", "reproducibility", "replaced"),
    [("cuda", "bitwise", ["CUDA"]), ("cuda", "fast", []), ("cpu", "bitwise", [])],
)
def test_only_bitwise_jobs_on_gpus_get_the_kernels(device, reproducibility, replaced):
    training = SPEC["training"] | {"reproducibility": reproducibility}
    settings = KernelSettings(training, torch.device(device))
    original = {key: registrations(key) for key in ("CPU", "CUDA")}
    with warnings.catch_warnings(record=True) as caught:
        settings.apply()
        settings.apply()
    assert not [warning for warning in caught if "kernel" in str(warning.message)]
    assert set(patches.CUDA_KERNELS.names) == {f"aten.{name}" for name in KERNELS}
    for key, before in original.items():
        for old, new in zip(before, registrations(key), strict=True):
            assert (old != new) == (key in replaced)


@pytest.mark.skipif(not importlib.util.find_spec("scipy"), reason="their losses need SciPy")
@pytest.mark.parametrize("detector", ["rt_detr", "deformable_detr", "mask2former"])
def test_long_detector_has_the_same_gradients(transformers, detector):
    script = runpy.run_path(ROOT / "tests/gpu/script_operators.py")
    batch = [tensor[:2] for tensor in script["dataset"]().tensors]

    def gradients():
        torch.manual_seed(0)
        model = script["model"](detector)
        script["loss"](model, batch, None).backward()
        return {name: parameter.grad for name, parameter in model.named_parameters()}

    expected = gradients()
    register_kernels("CPU")
    torch.testing.assert_close(gradients(), expected, rtol=1e-3, atol=1e-4)
