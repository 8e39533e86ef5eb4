"""Writes a PyTorch network as a file that Convoy trains. `convoy model export` runs this with the user's own Python.

`torch.export` traces the network once in training and once in evaluation. What it finds, a list of ATen calls, is written with the weights as one
safetensors file; `worker/network` describes it. Nothing is written unless several training steps and an evaluation of those calls give the bits of the module.
"""
