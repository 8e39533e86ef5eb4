"""Runs a script's real Trainer, for the "step" form. Start reading at `adapter`."""
