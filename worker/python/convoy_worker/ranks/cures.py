"""The advice for a script with ranks whose results are not reproducible."""

STATE_CURE = (
    "keep everything that a step changes in the dict that setup() returns; a module saves only its "
    "parameters, buffers and extra state"
)
GLOBAL_CURE = (
    "to keep using a global list, dict or tensor, add it to the dict that setup() returns, so that "
    "each rank gets its own copy"
)
SHARED_VALUE_CURE = (
    "keep such values in local variables or in the state. A worker's ranks take turns, switching "
    "at any collective, including DDP's forward pass"
)
EQUAL_WEIGHTS_CURES = (
    (
        "weights and optimizers must stay equal: call each trained module through "
        "DistributedDataParallel or all-reduce its gradients"
    ),
    "don't change weights only on rank 0, or with random numbers that differ between ranks",
)
SPLIT_OPTIMIZER_CURE = (
    "an optimizer can't divide its state among the ranks: use its version for a single device, "
    "such as torch.optim.Muon, which updates all parameters on each rank"
)
EQUAL_SETTINGS_CURE = (
    "step each optimizer and scheduler on all ranks, and all_reduce() any value that its settings "
    "depend on, such as a loss"
)
ITERATOR_CURES = (
    (
        "to read a second dataset, let sampler() return pairs of indexes, and dataset() the pair "
        "of samples"
    ),
    "or choose the item from `progress`, as in items[progress.step % len(items)]",
)
UNSAVED_ENTRY_CURES = (
    (
        "keep the values that change in entries of their own, or in an object with state_dict() "
        "and load_state_dict()"
    ),
    "if no step needs the earlier changes, create the object in each step",
    "if it is only a log or a cache, keep it in a global variable",
)
PENDING_NOTE = (
    "a step leaves gradients that no optimizer has applied yet, so Convoy has to save them after "
    "each step. It is faster to accumulate within one step, or to call zero_grad() if they are not "
    "needed"
)
