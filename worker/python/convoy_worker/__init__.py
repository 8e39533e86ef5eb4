"""The Python half of the engine for scripts. `replica.Replica` is what the Rust half calls, and
`convoy_native` what it offers.
"""
