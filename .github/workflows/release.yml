# Publishes a release when a tag such as v1.2.3 is pushed. See docs/design/build.md.
name: Release

on:
  push:
    tags: ["v*"]

# Each job asks for the permissions that it needs.
permissions: {}

defaults:
  run:
    shell: bash

jobs:
  packages:
    runs-on: ubuntu-24.04
    # The Dockerfile's build image. Programs that are linked on the runner itself can need a newer
    # glibc than Debian 12 has.
    container: rust:1.95-bookworm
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
      - name: Check the tag and build the packages
        run: RUSTUP_TOOLCHAIN="$RUST_VERSION" cargo xtask dist --tag "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  image:
    # That job has checked the tag.
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Build the image
        run: |
          # Image names must be in lower case.
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          echo "IMAGE=$image" >> "$GITHUB_ENV"
          docker build --tag "$image" --build-arg "DANUBE_COMMIT=$(git rev-parse HEAD)" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm "$image" version --json
      - name: Push the image
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          docker push "$IMAGE"

  release:
    needs: [packages, image]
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
