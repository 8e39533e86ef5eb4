"""The phases and their cases, the most telling first. Within a phase, slow cases start first."""

import dataclasses
import functools
from collections.abc import Callable
from typing import NamedTuple

import checks
from checks import Job
from workbench import ROOT, Workbench


class Case(NamedTuple):
    name: str
    check: Callable[[Workbench], str]


class Phase(NamedTuple):
    name: str
    cases: list[Case]
    # Timed cases run one at a time.
    is_timed: bool = False


TASKS = ROOT / "deploy/examples/tasks"
FEW_STEPS = "training.steps=12 training.evaluate_every_steps=3"
SMALL_BATCH = "training.global_batch=12"
SMALL_IMAGES = "data.image_size=32 data.resize=32"

BUILT_IN_RESNET50 = Job(
    "built_in.toml",
    rehearsal=f"model.name=resnet18 training.steps=60 training.evaluate_every_steps=5 "
    f"{SMALL_BATCH} {SMALL_IMAGES}",
    workers=3,
    reads_photos=True,
)
SCRIPT_RESNET50 = Job(
    "script.toml",
    "python.script=resnet50.py training.steps=450 training.evaluate_every_steps=30 "
    "training.global_batch=96 training.data_shards=3 training.data_threads=2",
    rehearsal=f"python.parameters.side_px=32 training.evaluate_every_steps=3 training.steps=36 "
    f"{SMALL_BATCH}",
    workers=3,
    reads_photos=True,
)
BUILT_IN_RESNET18 = Job(
    "built_in.toml",
    "model.name=resnet18 training.steps=90",
    rehearsal=f"{FEW_STEPS} {SMALL_BATCH} {SMALL_IMAGES}",
    reads_photos=True,
)
CONVERGED_RESNET18 = dataclasses.replace(
    BUILT_IN_RESNET18, settings="model.name=resnet18 training.steps=600"
)
BUILT_IN_F16 = dataclasses.replace(
    BUILT_IN_RESNET18,
    settings=f"{BUILT_IN_RESNET18.settings} training.precision=f16",
    may_skip_steps=True,
)


EXPORTED_LAYERS = Job(
    "job.toml",
    rehearsal=FEW_STEPS,
    preparation=f"python3 {TASKS}/make_data.py digits; cp {TASKS}/text-recognition/job.toml .; "
    "convoy model export layers_model.py -o net.graph --size 16x64",
)


def script(
    name: str, settings: str = "", may_skip_steps: bool = False, fits_stand_in: bool = True
) -> Job:
    """A small script of `cases`."""
    return Job(
        "script.toml",
        f"python.script={name}.py {settings}",
        rehearsal=f"{FEW_STEPS} training.global_batch=8",
        may_skip_steps=may_skip_steps,
        fits_stand_in=fits_stand_in,
    )


def trainer(name: str) -> Job:
    """A Trainer script of `cases`, with the spec that `convoy new` writes."""
    flags = "--workers 2 --gpus --set training.global_batch=16"
    preparation = f"convoy new {name}.py {flags} --out trainer.toml"
    return Job(
        "trainer.toml", rehearsal="training.epochs=2", preparation=preparation, may_skip_steps=True
    )


def example(name: str, settings: str = "", preparation: str = "") -> Job:
    """An example of `deploy/examples/python`."""
    return Job(
        f"{name}.toml",
        f"training.data_threads=1 {settings}",
        rehearsal=f"{FEW_STEPS} {SMALL_BATCH}",
        preparation=preparation,
    )


def kill(name: str, job: Job) -> Case:
    return Case(name, functools.partial(checks.survives_kill, job))


def kernels(name: str, job: Job) -> Case:
    return Case(name, functools.partial(checks.keeps_bits_with_kernels, job))


MAIN = [
    kill("resnet50-script", SCRIPT_RESNET50),
    kill("resnet50-built-in", BUILT_IN_RESNET50),
    Case("doctor", checks.passes_doctor),
    Case("resume-script", functools.partial(checks.resumes_and_verifies, script("resnet18"))),
    Case("resume-built-in", functools.partial(checks.resumes_and_verifies, BUILT_IN_RESNET18)),
    Case("gpu-lost", checks.survives_lost_gpu),
    Case("sweep", functools.partial(checks.sweeps_in_parallel, BUILT_IN_RESNET18)),
    Case(
        "short-of-memory",
        functools.partial(
            checks.survives_lack_of_memory, script("short_of_memory", "training.steps=40")
        ),
    ),
]

FEATURES = [
    kill("compile", script("compiled", fits_stand_in=False)),
    kill(
        "reduce-overhead",
        script(
            "compiled",
            "python.parameters.mode=reduce-overhead training.data_shards=4",
            fits_stand_in=False,
        ),
    ),
    kill("lightning", trainer("lightning_mixed")),
    kill("hugging-face", trainer("hugging_face_fp16")),
    kill(
        "f16-loss",
        script(
            "resnet18", "training.precision=f16 python.parameters.gain=1000.0", may_skip_steps=True
        ),
    ),
    kill(
        "f16-step",
        script("scaler", "training.precision=pytorch python.form=step", may_skip_steps=True),
    ),
    kill(
        "sync-batch-norm",
        script("resnet18", "python.ranks=true python.parameters.sync_batch_norm=true"),
    ),
    kill("convnext", script("convnext", fits_stand_in=False)),
    kill("deeplab", script("deeplab")),
    kill("attention", script("attention", fits_stand_in=False)),
    kill("layers-script", script("layers")),
    kill("layers-exported", EXPORTED_LAYERS),
    kill("f16-built-in", BUILT_IN_F16),
]

KERNELS = [
    Case("sanitizer", checks.passes_sanitizer),
    Case(
        "kernels-accuracy",
        functools.partial(checks.keeps_accuracy_with_kernels, CONVERGED_RESNET18),
    ),
    kill("kernels-built-in", dataclasses.replace(BUILT_IN_RESNET50, uses_kernels=True)),
    # Its first steps have gradients that are not finite.
    kill("kernels-f16", dataclasses.replace(BUILT_IN_F16, uses_kernels=True)),
    kernels("kernels-loss", script("resnet18")),
    kernels("kernels-ranks", script("resnet18", "python.ranks=true")),
]

EXAMPLES = [
    kill("rt-detr", example("rt_detr", "training.steps=60")),
    kill("mask-rcnn", example("mask_rcnn")),
    kill("clip", example("clip", preparation="python3 write_shards.py data")),
    kill("simclr", example("simclr", "training.steps=120")),
    kill("gan", example("gan")),
    kill("lightning-module", example("lightning_classifier", "training.steps=120")),
]

PHASES = [
    Phase("main", MAIN),
    Phase("kernels", KERNELS),
    Phase("features", FEATURES),
    Phase("examples", EXAMPLES),
    Phase("suite", [Case("tests", checks.passes_suite)]),
    Phase(
        "speed",
        [
            Case("speed-resnet50", functools.partial(checks.measures_speed, "resnet50")),
            Case("speed-small", functools.partial(checks.measures_speed, "small_cnn,resnet18")),
        ],
        is_timed=True,
    ),
]
