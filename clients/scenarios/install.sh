# Installs the pinned tools, and the packages of both clients, in the temporary folder `$work`. Read
# this file with `.`, from the root of the repository.
root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export PATH=$work/venv/bin:$work/uv/bin:$root/clients/node/node_modules/.bin:$PATH
export VIRTUAL_ENV=$work/venv UV_LINK_MODE=copy RUFF_NO_CACHE=true PYTHONPATH=$root/.ci/lib

install_python() {
    python3 -m pip install --quiet --disable-pip-version-check --root-user-action ignore \
        --target "$work/uv" uv==0.13.15
    uv venv --quiet --python "$(command -v python3)" "$work/venv"
    uv pip install --quiet --requirements clients/scenarios/requirements.txt
    uv build --quiet --no-build-isolation --out-dir "$work" clients/python
    uv pip install --quiet "$work"/ringwood-*.whl
}

# Node.js finds packages only beside a script, so the scripts run from a copy.
install_node() (
    local npm=(npm --loglevel error --no-audit --no-fund --prefer-offline)
    cd clients/node
    rm -rf dist
    "${npm[@]}" ci --ignore-scripts
    # This also runs tsc.
    "${npm[@]}" pack --pack-destination "$work"
    # The lock file pins the dependencies of the tarball.
    cp -r examples test package-lock.json ../scenarios/worker.mjs "$work"
    cd "$work"
    echo '{}' >package.json
    "${npm[@]}" install --ignore-scripts ./ringwood-*.tgz
)

# Runs two functions at the same time, and fails if either does.
together() {
    local first second status=0
    "$1" &
    first=$!
    "$2" &
    second=$!
    wait "$first" || status=$?
    wait "$second" || status=$?
    return "$status"
}

together install_python install_node
