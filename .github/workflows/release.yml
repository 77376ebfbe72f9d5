# Publishes a release when a tag such as v0.4.0 is pushed. boards/package.d/README.md describes the setup.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: write

concurrency: release-${{ github.ref }}

env:
  TARGETS: aarch64-unknown-linux-gnu armv7-unknown-linux-gnueabihf arm-unknown-linux-gnueabihf x86_64-unknown-linux-gnu

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # Packages built on Debian 12 also run on later releases. The card image needs mounts and binfmt_misc.
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: .github/release install
      - run: .github/release check
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
      - run: .github/release build
      - run: .github/release assemble
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
      - run: .github/release publish
        env:
          GH_TOKEN: ${{ github.token }}
