#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that lints the workspace's crates while it compiles them.
# `lint_while_compiling` in src/step/clippy.rs says why.
#
# It needs bash, because dash drops variables such as `CARGO_BIN_EXE_a-b` from the environment.
set -eu

name='' dir='' suffix='' needs_code=yes previous=''
for argument; do
    case "$previous $argument" in
        '--crate-name '*) name=$argument ;;
        '--out-dir '*) dir=$argument ;;
        '-C extra-filename='*) suffix=${argument#*=} ;;
        # No step of `verify` runs these.
        *' crates/'*/benches/*.rs | *' crates/'*/examples/*.rs) needs_code='' ;;
    esac
    previous=$argument
done

[ -z "$needs_code" ] || exec clippy-driver "$@"
clippy-driver "${@/#--emit=*/--emit=dep-info,metadata}"
# Cargo repeats a job whose output is missing, so leave an empty file in its place.
touch "$dir/$name$suffix"
