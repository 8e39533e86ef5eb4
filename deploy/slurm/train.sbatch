#!/bin/bash
# Request CPUs and memory; otherwise all workers on a node share one core:
#   sbatch --nodes=2 --gpus-per-node=4 --cpus-per-gpu=8 --mem-per-gpu=32G train.sbatch job.toml
#SBATCH --requeue --open-mode=append --signal=TERM@60
srun convoy run "$@"
code=$?
# In a job array, one task has the same id as the whole array, so requeue by task id.
task=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
[ $code -ne 143 ] || scontrol requeue "${task:-$SLURM_JOB_ID}"
exit $code
