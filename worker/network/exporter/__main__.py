"""Starts the exporter, if this Python has the PyTorch that workers compute with."""
import os
import sys

TORCH = "2.11.0"
CURE = f"""use a separate environment, which leaves yours unchanged. It needs Python 3.10 to 3.14:
  python3 -m venv ~/convoy-export
  ~/convoy-export/bin/pip install torch=={TORCH} torchvision==0.26.0 numpy safetensors onnx onnxscript onnxruntime
Install the packages that your model imports there too, and add --python ~/convoy-export/bin/python"""

# Huge pages spare large tensors most of their page faults.
os.environ.setdefault("THP_MEM_ALLOC_ENABLE", "1")

try:
    import torch
except ImportError as error:
    sys.exit(f"error: PyTorch is not installed for {sys.executable} ({error}): {CURE}")
if torch.__version__.partition("+")[0] != TORCH:
    sys.exit(f"error: {sys.executable} has PyTorch {torch.__version__}, but workers use {TORCH}: {CURE}")
elif sys.argv[1] == "--deploy":
    from convoy_deploy.main import deploy

    deploy(sys.argv[2])
else:
    from convoy_export.main import main

    main()
