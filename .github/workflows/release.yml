# Publishes a release when a tag such as v1.2.3 is pushed. A manual run builds and tests everything,
# but publishes nothing. See docs/design/build.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

# Each job asks for the permissions that it needs.
permissions: {}

defaults:
  run:
    shell: bash

env:
  TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}

jobs:
  linux:
    strategy:
      matrix:
        include:
          - runner: ubuntu-24.04
          - runner: ubuntu-24.04-arm
            flags: --no-clients
    runs-on: ${{ matrix.runner }}
    # The Dockerfile's build image. Programs that are linked on the runner itself can need a newer
    # glibc than Debian 12 has.
    container: rust:1.100-bookworm
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Prepare the container
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv
          # The checkout belongs to the runner's user, and the container runs as root.
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Check the tag and build the packages
        run: cargo xtask dist ${TAG:+--tag "$TAG"} ${{ matrix.flags }}
      - uses: actions/upload-artifact@v7
        with:
          name: built-${{ matrix.runner }}
          path: target/packages
          if-no-files-found: error

  macos:
    runs-on: macos-15
    permissions:
      contents: read
    env:
      RUSTUP_TOOLCHAIN: "1.100"
      # Without this, C code is compiled for the runner's version of macOS.
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Check the tag and build the packages
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          cargo xtask dist ${TAG:+--tag "$TAG"} --no-clients
      - uses: actions/upload-artifact@v7
        with:
          name: built-macos
          path: target/packages
          if-no-files-found: error

  packages:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: built-*
      - name: Merge the files and their checksums
        run: |
          mkdir packages
          mv built-*/danube* packages
          sort --key=2 built-*/SHA256SUMS > packages/SHA256SUMS
          cd packages
          sha256sum --check SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: packages
          if-no-files-found: error

  smoke:
    needs: packages
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, platform: linux-x86_64 }
          - { runner: ubuntu-24.04-arm, platform: linux-aarch64 }
          - { runner: macos-15, platform: macos-aarch64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: packages
      - name: Run the programs of the archive
        run: |
          mkdir unpacked
          tar -xf packages/danube-*-${{ matrix.platform }}.tar.gz --strip-components=1 -C unpacked
          unpacked/danube-lakehouse --version
          unpacked/danube demo
      - name: Install the wheels and run a task
        run: |
          python3 -m venv venv
          venv/bin/pip install --no-index --find-links packages danube-broker
          venv/bin/pip install packages/danube_tasks-*.whl
          venv/bin/python python/tools/smoke.py

  image:
    # Nothing is published before the tag has been checked and every smoke test has passed.
    needs: smoke
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, architecture: amd64 }
          - { runner: ubuntu-24.04-arm, architecture: arm64 }
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Build and run the image
        run: |
          docker build --tag danube --build-arg "DANUBE_COMMIT=$(git rev-parse HEAD)" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm danube version --json
      - name: Push the image
        if: github.event_name == 'push'
        env:
          TOKEN: ${{ github.token }}
        run: |
          # Image names must be in lower case.
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${TAG#v}-${{ matrix.architecture }}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          docker tag danube "$image"
          docker push "$image"

  manifest:
    # A manual run ends here, because the remaining jobs depend on this one.
    if: github.event_name == 'push'
    needs: image
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    steps:
      - name: Publish both images under one tag
        env:
          TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${TAG#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"

  release:
    needs: manifest
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum --check SHA256SUMS
          changelog="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Danube ${GITHUB_REF_NAME#v}" --notes "See the [changelog]($changelog)."

  pypi:
    if: vars.PUBLISH_TO_PYPI == 'true'
    needs: release
    strategy:
      fail-fast: false
      matrix:
        project: [broker, tasks]
    runs-on: ubuntu-24.04
    # Two new projects cannot have the same pending publisher, so each has its own environment.
    environment: pypi-${{ matrix.project }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: packages
      - name: Select the project's wheels
        run: |
          mkdir dist
          mv packages/danube_${{ matrix.project }}-*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # Lets a second attempt finish an interrupted upload.
          skip-existing: true

  npm:
    if: vars.PUBLISH_TO_NPM == 'true'
    needs: release
    runs-on: ubuntu-24.04
    environment: npm
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: packages
      - uses: actions/setup-node@v6
        with:
          # Its npm supports trusted publishing.
          node-version: 26
          registry-url: https://registry.npmjs.org
      - run: npm publish ./packages/danube-tasks-*.tgz
