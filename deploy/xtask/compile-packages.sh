#!/bin/sh
# Cargo runs this in place of rustc for `cargo xtask dist`. It enables link-time optimisation for
# the coordinator alone, which a profile can't do for a single program.
if [ "$CARGO_BIN_NAME" = convoy-coordinator ]; then
    set -- "$@" -C lto=thin
fi
exec ${CONVOY_USER_RUSTC_WRAPPER:+"$CONVOY_USER_RUSTC_WRAPPER"} "$@" -C embed-bitcode=yes
