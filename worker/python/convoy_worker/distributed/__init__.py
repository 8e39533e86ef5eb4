"""Implements `torch.distributed` and DDP for scripts with `python.ranks`.

A script's collective goes through these modules, in this order:

1. `process_group` turns it into a `Call` of a class from `exchanges`. DDP's calls come from
   `data_parallel` and `gradient_average` instead.
2. `lockstep` collects that call from each rank of this worker.
3. `sequencer` performs it once for all of them, and checks that the other workers agree.
4. `peers` runs the resulting all-reduces with the other workers.
"""
