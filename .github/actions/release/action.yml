name: Build a release
description: Builds all artefacts in target/dist, and installs and uses each of them.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v5
      with:
        python-version-file: .python-version
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - name: Install the tools
      shell: bash
      run: |
        rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        rustup toolchain install "$rust" --profile minimal --component llvm-tools
        rustup default "$rust"
        cargo install --locked cargo-deny --version '^0.19'
        python3 -m venv "$RUNNER_TEMP/tools"
        "$RUNNER_TEMP/tools/bin/pip" install cargo-zigbuild
        echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
        sudo apt-get update
        sudo apt-get install --yes debian-archive-keyring debootstrap
    - shell: bash
      run: engine/packages/release.sh target/dist
    - shell: bash
      run: sudo tests/deployments/artefacts target/dist
