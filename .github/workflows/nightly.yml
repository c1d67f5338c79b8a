# The extended tests, which docs/internals/testing.md describes.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  extended:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: slow tests
            run: tests/run --extended --require-all
          # Each run uses new seeds, here and in the soak test.
          - name: simulator
            run: |
              first=$((100000 + GITHUB_RUN_NUMBER * 2000))
              cargo run --release -p ringlite-tests --bin sim -- --seeds "$first..$((first + 2000))"
          - name: soak
            run: |
              source tests/prerequisites.sh
              install_packages
              install_conda_packages /usr/local
              first=$((GITHUB_RUN_NUMBER * 1000))
              cargo run -p ringlite-tests --bin soak -- \
                --seeds "$first..$((first + 1000))" --time 2h --jobs 2
          - name: upgrades
            run: |
              source tests/prerequisites.sh
              install_packages
              program=$(tests/released)
              cargo run -p ringlite-tests --bin upgrade -- --released "$program"
              for release in ee7340a 1d1f9ef 19d996e 41da8851; do
                program=$(tests/released "$release")
                cargo run -p ringlite-tests --bin upgrade -- --whole-cluster --released "$program"
              done
          - name: ARM and POWER
            run: PLATFORMS='ppc64le aarch64 armv7' tests/architectures/run
          - name: RISC-V, IBM Z and static binaries
            run: PLATFORMS='riscv64 s390x x86_64-static aarch64-static' tests/architectures/run
          - name: manual
            run: docs/site/build
          - name: builds outside the checkout
            run: |
              tests/outside-checkout
              sudo env "PATH=$PATH" "HOME=$HOME" tests/sqlx-service target/outside/debug/ringlite
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/debian
        with:
          run: ${{ matrix.run }}

  # These tests start containers, so they run on the runner itself.
  deployments:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/release
      - name: Cross-compile the packages for ARM and POWER
        run: |
          native=$(engine/packages/build.sh)
          for machine in aarch64 ppc64le; do
            program=$(engine/packages/build.sh "$machine")
            NATIVE=$native engine/packages/deb.sh "$program" target
          done
      - name: Build the package of the previous release
        run: |
          git worktree add ../released c81bc99a
          cd ../released
          cargo build -p ringlite
          engine/packages/deb.sh target/debug/ringlite .
      - run: sudo apt-get install --yes crun fscrypt podman sqlite3 systemd-container
      - name: Run the Debian package under systemd
        run: sudo tests/deployments/systemd ../released/ringlite_*.deb target/dist/ringlite_*.deb
      - name: Follow the guide to encryption
        run: sudo tests/deployments/encryption "$(engine/packages/build.sh)"
      - name: Build the image and run a cluster
        run: sudo env "PATH=$PATH" "HOME=$HOME" tests/deployments/containers
