name: cargo xtask
description: Prepares a hosted Ubuntu runner, and runs `cargo xtask` as root.
inputs:
  arguments:
    description: The arguments of `cargo xtask`.
    required: true
runs:
  using: composite
  steps:
    - name: Free disk space for PyTorch and the build
      if: runner.environment == 'github-hosted'
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
    - uses: actions/setup-python@v6
      with:
        python-version: "3.11"
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: mamba-org/setup-micromamba@v2
    - name: Install the toolchain of rust-toolchain.toml
      shell: bash
      run: rustup toolchain install
    - name: Allow the user namespaces that the sandbox needs
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    # As root, xtask installs system packages and can test Slurm, Kubernetes and the .deb.
    - name: Run cargo xtask
      shell: bash
      env:
        ARGUMENTS: ${{ inputs.arguments }}
        CARGO_INCREMENTAL: "0" # A runner builds only once.
        CARGO_PROFILE_CI_CODEGEN_UNITS: "16"
      run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask $ARGUMENTS
