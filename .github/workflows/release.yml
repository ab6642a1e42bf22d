# A tag such as v0.1.0 creates a draft of a release, with the artifacts for x86-64 and arm64. See docs/releasing.md.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/tests.yml

  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The image gets its shell and libraries from Debian 12. The test of the artifacts needs namespaces and mounts.
    container:
      image: rust:1-bookworm
      options: --privileged --tmpfs /tmp:exec,dev,suid
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: The tag has the version of the source
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run release
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/artifacts/aryavarth*
          if-no-files-found: error

  draft:
    needs: [tests, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: built
      # Both builds have the chart and the package with the names of Redis. One of each stays.
      - run: |
          mkdir artifacts
          for build in built/*; do cp "$build"/* artifacts/; done
          cd artifacts
          sha256sum aryavarth* >SHA256SUMS
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { wanted = $2 == version; next } wanted' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Aryavarth ${GITHUB_REF_NAME#v}" \
            --notes-file notes.md artifacts/*
