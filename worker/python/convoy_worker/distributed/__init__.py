"""Implements `torch.distributed` and DDP for scripts with `python.ranks`."""
