"""Packs, hashes and sums tensors, and controls PyTorch's choice of kernels."""
