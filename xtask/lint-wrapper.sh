#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that makes `cargo build` lint the workspace's crates instead of
# compiling them. `lint` in src/step/clippy.rs says why.
#
# It needs bash, because dash drops variables such as `CARGO_BIN_EXE_a-b` from the environment.
set -eu

name='' dir='' suffix='' is_library='' previous=''
for argument; do
    case "$previous $argument" in
        '--crate-name '*) name=$argument ;;
        '--out-dir '*) dir=$argument ;;
        '-C extra-filename='*) suffix=${argument#*=} ;;
        '--crate-type lib') is_library=yes ;;
    esac
    previous=$argument
done

# Without an output directory, Cargo is only querying the compiler.
[ -n "$dir" ] || exec clippy-driver "$@"
# Cargo runs build scripts, so they need their code.
case $name in build_script_*) exec clippy-driver "$@" -D warnings ;; esac

for argument; do
    shift
    case $argument in
        --emit=*) argument=--emit=dep-info,metadata ;;
        *=*.rlib) [ -s "${argument#*=}" ] || argument=${argument%.rlib}.rmeta ;;
    esac
    set -- "$@" "$argument"
done
clippy-driver "$@" -D warnings

# Cargo repeats a job whose output is missing, so leave an empty file in its place.
if [ -n "$is_library" ]; then touch "$dir/lib$name$suffix.rlib"; else touch "$dir/$name$suffix"; fi
