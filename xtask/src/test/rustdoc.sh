#!/usr/bin/env bash
# Generates the documentation of a crate where cargo would run its doc tests. At this point rustdoc is told where every built
# dependency is; `cargo doc` would compile all of them again.
set -euo pipefail
words=() is_test=
arguments=("$@")
while [ $# -gt 0 ]; do
    case $1 in
    --test) is_test=yes ;;
    --test-run-directory | --test-args | --test-runtool | --test-runtool-arg) shift ;;
    --test-run-directory=* | --test-args=* | --no-run | --nocapture) ;;
    *) words+=("$1") ;;
    esac
    shift
done
[ -n "$is_test" ] || exec rustdoc "${arguments[@]}"
exec rustdoc "${words[@]}" -D warnings --out-dir target/doc
