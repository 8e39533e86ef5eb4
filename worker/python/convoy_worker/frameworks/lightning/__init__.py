"""The adapter for Lightning. Its modules import torchmetrics, which Lightning requires."""
