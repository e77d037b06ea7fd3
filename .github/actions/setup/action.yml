name: Set up
description: Installs the tools that the scripts in .ci do not install themselves.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.11"
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
    - shell: bash
      run: |
        rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
        rustup default "$rust"
        sudo apt-get update
        sudo apt-get install --yes btrfs-progs buildah iproute2 libc6-arm64-cross man-db qemu-user-binfmt valgrind
        xargs sudo apt-get install --yes --no-install-recommends <.ci/libraries.d/packages.txt
        # Several checks run their servers in user namespaces.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
        # The checks run as root in the runner's checkout. Inside a user namespace, root needs the
        # permission to read it.
        sudo git config --system --add safe.directory '*'
        chmod o+rx "$HOME"
