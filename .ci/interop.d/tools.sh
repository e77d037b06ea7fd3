# Installs Prometheus and the packages for Python and Node.js below the target folder. The
# scripts in .ci read this file with `.`, from the root of the repository.
source=$PWD/.ci/interop.d lib=$PWD/.ci/lib
mkdir -p "${CARGO_TARGET_DIR:-target}/interop"
work=$(realpath "${CARGO_TARGET_DIR:-target}/interop")
export PATH=$work/venv/bin:$work/conda/bin:$work/prometheus/usr/bin:$work/prometheus/bin:$PATH
export PYTHONPATH=$lib PYTHONPYCACHEPREFIX=$work/cache/python RUFF_CACHE_DIR=$work/cache/ruff

install_python_tools() {
    # The copy of the requirements marks a complete installation of these versions.
    cmp --silent "$source/requirements.txt" "$work/venv/requirements.txt" && return
    rm -rf "$work/venv"
    hash -r
    python3 -m venv "$work/venv"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
        --requirement "$source/requirements.txt"
    cp "$source/requirements.txt" "$work/venv/"
}

# Node.js finds packages only beside a script, so the scripts run from a copy.
install_node_tools() {
    mkdir -p "$work/node"
    cp "$source"/node/* "$work/node/"
    (cd "$work/node" && npm install --silent --no-audit --no-fund --ignore-scripts)
}

# Unpacks Debian's package. Installing it would start a server.
unpack_package() (
    command -v apt-get >/dev/null || return
    cd "$work"
    rm -f "$1"_*.deb
    { apt-get download "$1" || { apt-get update && apt-get download "$1"; }; } \
        >apt.log 2>&1 &&
        dpkg-deb --extract "$1"_*.deb "$1" &&
        rm "$1"_*.deb
)

install_promtool() {
    command -v promtool >/dev/null && return
    unpack_package prometheus || true
    if ! command -v promtool >/dev/null && command -v micromamba >/dev/null; then
        rm -rf "$work/prometheus"
        micromamba create --quiet --yes --prefix "$work/prometheus" --channel conda-forge prometheus
    fi
    if ! command -v promtool >/dev/null; then
        echo 'cannot install promtool; install Prometheus and put promtool on the PATH' >&2
        return 1
    fi
}
