name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  RUSTUP_TOOLCHAIN: "1.100"
jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  linux:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag is the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: azure/setup-helm@v4
      - run: cargo xtask package
        env:
          DEBEMAIL: ${{ vars.MAINTAINER_ADDRESS || 'maintainers@meridian.invalid' }}
      - run: sudo env "PATH=$PATH" scripts/start-artifacts target/package
      # The chart is the same for both architectures.
      - if: runner.arch != 'X64'
        run: cd target/package && rm ./*.tgz && sed --in-place '/\.tgz$/d' SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/package
          if-no-files-found: error

  # For `meridian dev` and the administration commands.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo build --locked --release --package meridian
      - run: cargo xtask package --only tarball --binary target/release/meridian
      - run: scripts/start-artifacts target/package
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/package
          if-no-files-found: error

  publish:
    needs: [tests, linux, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: built
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          mkdir release
          cp built/*/meridian* release/
          cat built/*/SHA256SUMS >release/SHA256SUMS
          (cd release && sha256sum --check SHA256SUMS)
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { wanted = ($0 == heading); next } wanted' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md release/*
