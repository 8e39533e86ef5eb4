#!/usr/bin/env bash
# Cargo compiles the workspace's crates through this script during `cargo xtask test`. The arguments
# are rustc and its own arguments. Not sh: dash drops variables like CARGO_BIN_EXE_convoy-agent.

# Optimising a test program costs more time than it saves, except for the simulation. The libraries
# that it links stay optimised.
case " $* " in
*" --crate-name simulation "*) ;;
*" --test "*) set -- "$@" -C opt-level=0 ;;
esac

# Clippy lints while it compiles, which saves a second pass over all crates and their dependencies.
exec clippy-driver "$@" --deny warnings
