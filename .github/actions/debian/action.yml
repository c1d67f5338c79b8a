name: Run on Debian
description: >
  Runs commands as root in a privileged Debian container. The tests install Debian's packages, and
  need io_uring, loop devices, FUSE and namespaces.

inputs:
  run:
    description: Bash commands, which run in the checkout.
    required: true

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: ${{ runner.temp }}/tools/micromamba
        init-shell: none
    - shell: bash
      env:
        COMMANDS: ${{ inputs.run }}
      run: |
        rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        docker run --rm --init --privileged --ulimit memlock=-1 \
          --volume /dev:/dev --volume "$PWD:/ringlite" --workdir /ringlite \
          --volume "$RUNNER_TEMP/tools/micromamba:/usr/local/bin/micromamba:ro" \
          --env CI --env COMMANDS --env GITHUB_RUN_NUMBER "rust:$rust-bookworm" bash -ec '
            git config --global safe.directory "*"
            .github/actions/debian/toolchains.sh /opt/tools
            PATH=/opt/tools/bin:$PATH bash -euo pipefail -c "$COMMANDS"'
    - if: failure()
      shell: bash
      run: sudo chown --recursive "$USER" target
    - if: failure()
      uses: actions/upload-artifact@v4
      with:
        name: logs-${{ github.job }}-${{ strategy.job-index }}
        path: |
          target/test-logs
          target/soak/**/*.log
        if-no-files-found: ignore
