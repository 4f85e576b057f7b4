#!/usr/bin/env bash
# Compiles the workspace's crates with `clippy-driver` in native debug builds, and with `rustc` in all others.
# `lint_while_compiling` in src/step/clippy.rs says why.
#
# It needs bash, because dash drops variables such as `CARGO_BIN_EXE_a-b` from the environment.
set -eu

is_debug=''
for argument; do
    case "$argument" in
        --target) exec "$@" ;;
        dependency=*/debug/deps) is_debug=yes ;;
    esac
done

# A toolchain without Clippy can still build. There, the step `purity` of `verify` fails.
if [ -n "$is_debug" ] && clippy-driver --version >/dev/null 2>&1; then
    exec clippy-driver "$@"
fi
exec "$@"
