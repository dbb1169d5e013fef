# Builds the Debian packages and container images of a version tag, such as v0.2.0. Publishes all of them as a release, and the
# images also on ghcr.io.
name: Packages

on:
  push:
    tags: ["v*"]

permissions: {}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    # The scripts need Debian, and make images with mounts.
    container:
      image: docker.io/library/rust:1.95.0-trixie
      options: --privileged
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Compare the tag with the version in Cargo.toml
        run: |
          git config --global --add safe.directory "$PWD"
          version=$(. scripts/lib.sh && package_version)
          [ "v$version" = "$GITHUB_REF_NAME" ] || { echo "the packages would have the version $version"; exit 1; }
      - run: MUSTER_CONTAINER_NAME="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" make package
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: packages
          path: target/packages
          retention-days: 1

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: packages
          path: packages
      - run: cd packages && sha256sum --check SHA256SUMS
      # The release comes last, because its compose.yaml names this image.
      - name: Push one image for both architectures
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,} version=${GITHUB_REF_NAME#v}
          buildah login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          buildah manifest create both
          for arch in amd64 arm64; do
              buildah manifest add both "oci-archive:packages/muster-container_${version}_$arch.tar"
          done
          for tag in "$version" latest; do buildah manifest push --all both "docker://$image:$tag"; done
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --title "Muster $GITHUB_REF_NAME" packages/*
