"""The adapter for Lightning, which runs the real Trainer. Start reading at `adapter`."""
