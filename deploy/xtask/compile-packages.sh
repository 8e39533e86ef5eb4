#!/bin/sh
# Cargo runs this in place of rustc for `cargo xtask dist`. Only the coordinator is faster with
# link-time optimisation, but a profile can't enable that for a single program.
if [ "$CARGO_BIN_NAME" = convoy-coordinator ]; then
    set -- "$@" -C lto=thin
fi
exec "$@" -C embed-bitcode=yes
