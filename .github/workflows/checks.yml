# `make check` for each push and pull request, `make test-all` for each merge into main.
name: checks

on:
  push:
  pull_request:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.ref != 'refs/heads/main' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The scripts need Debian. The tests need `--privileged`, because they make network namespaces and mounts. Docker's
    # own /dev lacks the loop devices that are created later.
    container:
      image: docker.io/library/rust:1.95.0-trixie
      options: --privileged --init --volume /dev:/dev
    env:
      # A path in the container. The cache action refuses paths with `..`.
      MUSTER_CACHE: /muster-cache
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The compression is part of a cache's identity, and `make test-all` installs zstd before the cache is saved.
      - run: apt-get update -qq && apt-get install -qq --yes --no-install-recommends zstd
      # The checkout belongs to the runner's user, and the scripts run git as root.
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ${{ env.MUSTER_CACHE }}
            /usr/local/cargo/registry
          key: checks-${{ hashFiles('Cargo.lock', 'images/**', 'scripts/**') }}-${{ github.ref == 'refs/heads/main' && 'test' || 'check' }}
          restore-keys: checks-
      - run: make ${{ github.ref == 'refs/heads/main' && 'test-all' || 'check' }}
