"""The parts of the training state, and of its stored format, that all scripts share."""
