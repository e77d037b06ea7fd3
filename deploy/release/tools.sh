# shellcheck shell=bash
# Installs the pinned release tools below the target folder, and adds them to the PATH. Read this
# file with `.`, from the root of the repository.

# The oldest version of the C library on which a released binary runs.
glibc=2.17

release_tools=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/release-tools")
# The copy of the requirements marks a complete installation of these versions.
if ! cmp --silent {deploy/release,"$release_tools"}/requirements.txt; then
    python3 -m venv --clear "$release_tools"
    "$release_tools/bin/pip" install --quiet --disable-pip-version-check \
        --requirement deploy/release/requirements.txt
    cp deploy/release/requirements.txt "$release_tools"
fi
export PATH=$release_tools/bin:$PATH

# Adds the tools of the compiler's LLVM version to the PATH. No other version reads its counts.
use_llvm_tools() {
    local version prefix
    # rustup's component `llvm-tools` always has the right version.
    prefix=$(dirname "$(rustc --print target-libdir)")
    if [[ -x $prefix/bin/llvm-profdata ]]; then
        PATH=$prefix/bin:$PATH
        return
    fi
    version=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    prefix=$release_tools/llvm-$version
    [[ -x $prefix/bin/llvm-profdata ]] || micromamba create --quiet --yes --prefix "$prefix" \
        --override-channels --channel conda-forge "llvm-tools=$version"
    PATH=$prefix/bin:$PATH
}

# Runs buildah on a store in the folder `$work`, so that the user's own images stay untouched.
buildah() {
    BUILDAH_ISOLATION=chroot command buildah --storage-driver vfs \
        --root "$work/images" --runroot "$work/run" "$@"
}
