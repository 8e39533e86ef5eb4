"""The Python part of `convoy export`, which converts a trained model to an ONNX or .pt2 file."""
