#!/bin/bash
#SBATCH --requeue --open-mode=append --signal=TERM@60
srun convoy run "$@"
code=$?
[ $code -ne 143 ] || scontrol requeue "$SLURM_JOB_ID"
exit $code
