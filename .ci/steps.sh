# shellcheck shell=bash
# The build settings and the reporting that `.ci/run` and `.ci/long` share.

# Nothing is rebuilt after an edit here, so incremental state would only cost time and disk space.
# One codegen unit per crate needs the least CPU time.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1
# nextest hides the output of tests that pass, and with it a skip that must fail a job on GitHub.
if [[ -n ${GITHUB_ACTIONS:-} ]]; then
    export NEXTEST_SUCCESS_OUTPUT=immediate
fi
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")

step() {
    local title=$1 started=$SECONDS
    shift
    printf '\n=== %s\n' "$title"
    "$@"
    printf -- '--- %s: ok (%d s)\n' "$title" "$((SECONDS - started))"
}

skip() {
    printf '\n=== %s: SKIPPED, %s\n' "$1" "$2"
}

# Runs a script as a child, so that the closing lines can list every skip, including those of the
# scripts and tests that it runs. A skip is any line with the word SKIPPED. It fails the run on
# GitHub, where the workflows must provide all that the checks need.
with_closing_lines() {
    local log=$target/ci/${1##*/}.log
    mkdir -p "$target/ci"
    "$@" 2>&1 | tee "$log"
    printf '\n'
    grep --text -E '^ +Summary ' "$log" || true
    if ! grep --text --word-regexp SKIPPED "$log"; then
        printf 'All green after %d s.\n' "$SECONDS"
    elif [[ -n ${GITHUB_ACTIONS:-} ]]; then
        printf '::error::The steps above were skipped. Give the job the tools or privileges for them.\n'
        return 1
    else
        printf 'The steps above were skipped. All others passed after %d s.\n' "$SECONDS"
    fi
}

# Runs a command that executes little of what it compiles, so that optimising would not pay, even
# for C. One profile also lets the packages and the other workspaces share compiled dependencies.
unoptimised() {
    CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=0 CFLAGS="${CFLAGS:-} -O0" "$@"
}
