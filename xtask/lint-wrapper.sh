#!/usr/bin/env bash
# Compiles the workspace's crates with `clippy-driver` in native debug builds, and with `rustc` in all others.
# `lint_while_compiling` in src/step/clippy.rs says why.
#
# It needs bash, because dash drops variables such as `CARGO_BIN_EXE_a-b` from the environment.
set -eu

is_debug=''
is_test=''
for argument; do
    case "$argument" in
        --target) exec "$@" ;;
        --test) is_test=yes ;;
        */debug/build/*/out) is_debug=yes ;;
    esac
done

# Cargo.toml optimises these libraries for the brokers and simulations that use them. Optimising their unit tests too would
# take longer than it saves, and a Cargo profile cannot tell the two apart.
if [ -n "$is_debug" ] && [ -n "$is_test" ]; then
    case "${CARGO_CRATE_NAME:-}" in
        danube_core | danube_meta | danube_schema | danube_store) set -- "$@" -C opt-level=0 ;;
    esac
fi

# A toolchain without Clippy can still build. There, `verify` skips the steps that lint.
if [ -n "$is_debug" ] && clippy-driver --version >/dev/null 2>&1; then
    # Under the cap from .cargo/config.toml, an `allow` could lift the ban on unsafe code.
    uncapped=()
    for argument; do
        [ "$argument" = --cap-lints=warn ] || uncapped+=("$argument")
    done
    exec clippy-driver "${uncapped[@]}"
fi
exec "$@"
