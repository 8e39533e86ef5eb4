"""The Python half of the script engine. Rust calls `replica.Replica`, and Python calls Rust through
`convoy_native`.
"""
