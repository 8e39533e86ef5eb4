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
