"""Looks into a user's objects, for all that saves, compares or copies them.

`kinds` sorts objects, `contents` reads and writes one of them, and `walk` finds those that some
roots lead to. `attributes` compares them between processes, and `fingerprints` within one.

This avoids running an object's own code. Types are mostly tested with `type()`, because
`isinstance` sees through proxies.
"""
