name: ci
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
env:
  # The workspace's rust-version: a newer clippy has other lints.
  RUSTUP_TOOLCHAIN: "1.100"
jobs:
  # The binaries from which tests/cluster/tests/cluster/upgrade.rs upgrades. Each is built once, and then comes from the cache.
  releases:
    name: release ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      matrix:
        include:
          - { name: ed043e0, commit: ed043e04fd1cbad29bcc3e6ef9964889f0b913e8 }
          - { name: 0b414c3, commit: 0b414c3cc7f7fae509ace1b84e85d367ff5e9bd4 }
          - { name: eb39ebb, commit: eb39ebb950c3775729355a2226d2cd2aaf2d2549 }
          - { name: 1eab70b, commit: 1eab70bd29f235f8aa7f081209f25a1c62d98f18 }
          - { name: 5a31a91, commit: 5a31a915eb262133dbab337be0699103a806c37f }
    env:
      FILE: meridian-${{ matrix.name }}-x86_64-linux.xz
    steps:
      - id: cache
        uses: actions/cache@v4
        with:
          path: ${{ env.FILE }}
          key: release-ubuntu-24.04-${{ matrix.commit }}
      - if: steps.cache.outputs.cache-hit != 'true'
        uses: actions/checkout@v4
        with:
          ref: ${{ matrix.commit }}
      - if: steps.cache.outputs.cache-hit != 'true'
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          cargo build --locked --release --package meridian
          strip target/release/meridian
          xz --stdout target/release/meridian >"$FILE"
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.name }}
          path: ${{ env.FILE }}
          if-no-files-found: error
          retention-days: 7

  tests:
    needs: releases
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: taiki-e/install-action@nextest
      - uses: Swatinem/rust-cache@v2
      # .ci/run installs Redis, Valkey and Helm with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/download-artifact@v4
        with:
          pattern: release-*
          path: ${{ runner.temp }}/releases
      - name: Keep packages from starting their servers
        run: printf '#!/bin/sh\nexit 101\n' | sudo install --mode 755 /dev/stdin /usr/sbin/policy-rc.d
      # As root, for network namespaces and mounts. A pull request gets the CI tier, and main the full one.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run $TIER
        env:
          TIER: ${{ github.event_name != 'pull_request' && '--full' || '' }}
          MERIDIAN_RELEASES: ${{ runner.temp }}/releases
      # The cache is saved without root.
      - if: always()
        run: |
          sudo rm -rf target/clients target/console target/helm target/linters target/peers
          sudo chown --recursive "$USER" . ~/.cargo
