"""Takes apart the *pipelines* of `webdataset`, and the streamed datasets of Hugging Face.

Convoy reads a pipeline's files itself, and shuffles and divides their samples. It keeps the
*stages* that work on one sample or on one batch, and runs them with the library's own code.
"""
