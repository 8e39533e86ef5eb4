"""Lets a script with ranks use Hugging Face Accelerate and Lightning Fabric, which assume that a
process has one rank and is never restored.
"""
