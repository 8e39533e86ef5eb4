"""The patches that `script.takeover` applies while a script runs up to its Trainer's training call.

"Stops the script" means that a worker interrupts it at that call, and runs the training itself. The
*rest of the script* is the process that starts it again after training; see `finishing`.
"""

from convoy_worker.patches import HUGGING_FACE_TRAINER, LIGHTNING_TRAINERS, Patch
from convoy_worker.process import versions

GROUP_PRESENCE = Patch(
    versions.TORCH,
    "An evaluation before training must not wait for other ranks, which don't exist yet.",
    ("torch.distributed",),
    ("is_initialized",),
    is_optional=True,
)
WORLD_BEFORE_TRAINING = Patch(
    versions.TORCH,
    "The script's own code sees one process until it trains, so that it keeps all its samples.",
    ("torch.distributed",),
    ("get_world_size",),
    is_optional=True,
)
WORLD_VARIABLE = Patch(
    versions.PYTHON,
    "Notes where the script reads WORLD_SIZE before it trains, since that is not set.",
    ("os",),
    ("_Environ.__getitem__",),
)
HUGGING_FACE_WORLD = Patch(
    versions.TRANSFORMERS,
    "Notes where the script reads this before it trains, since it gets 1 there.",
    ("transformers.training_args",),
    ("TrainingArguments.world_size",),
)
LIGHTNING_WORLD = Patch(
    versions.LIGHTNING,
    "Notes where the script reads this before it trains, since it gets 1 there.",
    LIGHTNING_TRAINERS,
    ("Trainer.world_size",),
)
TORCH_SAVING = Patch(
    versions.TORCH,
    "A script that was stopped must not save its untrained model in a `finally` block.",
    ("torch",),
    ("save",),
)

HUGGING_FACE_TRAINING = Patch(
    versions.TRANSFORMERS,
    "Stops the script where training would begin, after `train` has prepared the model.",
    HUGGING_FACE_TRAINER,
    ("Trainer._inner_training_loop",),
    is_optional=True,
)
HUGGING_FACE_TRAIN = Patch(
    versions.TRANSFORMERS,
    "Stops the script in a version that lacks the private method above.",
    HUGGING_FACE_TRAINER,
    ("Trainer.train",),
)
HUGGING_FACE_SAVING = Patch(
    versions.TRANSFORMERS,
    "A script that was stopped must not save its untrained model in a `finally` block.",
    HUGGING_FACE_TRAINER,
    ("Trainer.save_model", "Trainer.push_to_hub"),
    is_optional=True,
)
HUGGING_FACE_DEVICE = Patch(
    versions.TRANSFORMERS,
    "The Trainer must use this worker's device, and accepts bf16 on a CPU only with `use_cpu`.",
    ("transformers.training_args",),
    ("TrainingArguments.__post_init__",),
)
PRETRAINED_SAVING = Patch(
    versions.TRANSFORMERS,
    "A script that was stopped must not save its untrained model in a `finally` block.",
    ("transformers.modeling_utils",),
    ("PreTrainedModel.save_pretrained",),
)
HUGGING_FACE_EVALUATION = Patch(
    versions.TRANSFORMERS,
    "Runs without the process group before training, and not at all in a script that was stopped.",
    HUGGING_FACE_TRAINER,
    ("Trainer.evaluate", "Trainer.predict"),
)
HUGGING_FACE_SEARCH = Patch(
    versions.TRANSFORMERS,
    "Fails with a clear error. Its first trial would be mistaken for the training call.",
    HUGGING_FACE_TRAINER,
    ("Trainer.hyperparameter_search",),
)
HUGGING_FACE_TRACKERS = Patch(
    versions.TRANSFORMERS,
    "Skips the trackers in a worker, which would each start a run of their own.",
    ("transformers.trainer_callback",),
    ("CallbackHandler.call_event",),
)
HUGGING_FACE_REPOSITORY = Patch(
    versions.TRANSFORMERS,
    "Does nothing in a worker, since only the rest of the script uploads to the Hub.",
    HUGGING_FACE_TRAINER,
    ("Trainer.init_hf_repo",),
)

LIGHTNING_TRAINING = Patch(
    versions.LIGHTNING,
    "Stops the script where training would begin.",
    LIGHTNING_TRAINERS,
    ("Trainer.fit",),
)
LIGHTNING_SAVING = Patch(
    versions.LIGHTNING,
    "A script that was stopped must not save its untrained model in a `finally` block.",
    LIGHTNING_TRAINERS,
    ("Trainer.save_checkpoint",),
)
LIGHTNING_HARDWARE = Patch(
    versions.LIGHTNING,
    "The Trainer would reject hardware that this worker lacks, or start processes of its own.",
    LIGHTNING_TRAINERS,
    ("Trainer.__init__",),
)
LIGHTNING_EVALUATION = Patch(
    versions.LIGHTNING,
    "Runs without the process group before training, and not at all in a script that was stopped.",
    LIGHTNING_TRAINERS,
    ("Trainer.validate", "Trainer.test", "Trainer.predict"),
)
LIGHTNING_TUNERS = ("lightning.pytorch.tuner.tuning", "pytorch_lightning.tuner.tuning")
LIGHTNING_RATE_FINDER = Patch(
    versions.LIGHTNING,
    "It calls `fit`, which must really run, and is not the training call.",
    LIGHTNING_TUNERS,
    ("Tuner.lr_find",),
)
LIGHTNING_BATCH_FINDER = Patch(
    versions.LIGHTNING,
    "Fails with a clear error, since the result depends on the worker's memory.",
    LIGHTNING_TUNERS,
    ("Tuner.scale_batch_size",),
)
LOGGER_MODULES = ("lightning.pytorch.loggers", "pytorch_lightning.loggers")
LIGHTNING_LOG_VERSION = Patch(
    versions.LIGHTNING,
    "All workers and the rest of the script must use one folder, even if the script creates it.",
    LOGGER_MODULES,
    ("CSVLogger._get_next_version", "TensorBoardLogger._get_next_version"),
)
LIGHTNING_LOGGERS = Patch(
    versions.LIGHTNING,
    "Returns a mock in a worker, which would otherwise start a run or a log folder of its own.",
    LOGGER_MODULES,
    (
        "CometLogger.experiment",
        "CSVLogger.experiment",
        "LitLogger.experiment",
        "MLFlowLogger.experiment",
        "NeptuneLogger.experiment",
        "TensorBoardLogger.experiment",
    ),
    is_optional=True,
)
LIGHTNING_CONFIG_FILE = Patch(
    versions.LIGHTNING,
    "Does nothing in a worker. It writes LightningCLI's config.yaml, and fails if that exists.",
    ("lightning.pytorch.cli", "pytorch_lightning.cli"),
    ("SaveConfigCallback.setup",),
)
