"""`convoy export`: a trained model becomes an ONNX or .pt2 file."""
