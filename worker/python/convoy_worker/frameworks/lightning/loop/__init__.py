"""Runs a script's real Trainer, for the "step" form of edition 2. Start reading at `adapter`."""
