"""Scripts that assume other GPUs than the worker has."""

import pytest
from convoy_worker.process.errors import NodeError, ScriptError, classify
from support.projects import assert_contains


def test_gpu_chosen_by_rank_is_the_scripts_mistake():
    error = classify(RuntimeError("CUDA error: invalid device ordinal\nGPU device may be out of"))
    assert isinstance(error, ScriptError)
    assert_contains(str(error), "only one GPU", '.to("cuda")', "set_device(rank)")


def test_other_errors_of_cuda_are_the_nodes():
    assert isinstance(classify(RuntimeError("CUDA error: unspecified launch failure")), NodeError)


@pytest.mark.usefixtures("transformers")
def test_long_trainer_with_tf32_passes_the_check_on_a_cpu(project):
    project.write("hugging_face_main.py")
    arguments = (
        "--output_dir data/out --eval_strategy epoch --metric_for_best_model loss --tf32 True"
    )
    project.set(python={"main": True, "arguments": arguments.split()})
    project.validate()
