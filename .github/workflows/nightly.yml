# Runs the released k3s and Kata Containers in the lab, builds NVIDIA's driver, and checks security advisories. See docs/testing.md.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container:
      image: docker.io/library/rust:1.95.0-trixie
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: scripts/nightly.sh advisories

  # The only build from NVIDIA's own repositories. Its licence applies to the image, which is not uploaded.
  nvidia:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: docker.io/library/rust:1.95.0-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: scripts/fresh-images.sh --nvidia 595 x86_64

  # The only build and boot of Ubuntu's real kernel for the DGX Spark. The arm64 guest is emulated, and has no GPU.
  spark:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: docker.io/library/rust:1.95.0-trixie
      options: >-
        --privileged --init --volume /dev:/dev
        --volume /usr/local/lib/android:/unused/android --volume /usr/share/dotnet:/unused/dotnet
    steps:
      - name: Delete the runner's SDKs for Android and .NET
        if: runner.environment == 'github-hosted'
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: MUSTER_SPARK_REPOSITORIES="$PWD/images/nvidia/spark.repositories" scripts/faults.sh --only spark

  cluster:
    name: cluster (${{ matrix.name }})
    strategy:
      # On a hosted runner, Kata is a third level of virtualization. The small job tests k3s even if that fails.
      fail-fast: false
      matrix:
        include:
          - name: small
            options: --no-kata --only mini-pc-1,mini-pc-4
          - name: kata
            options: ""
    # The variable names a runner with nested KVM, in case GitHub's own cannot run Kata inside the lab's machines.
    runs-on: ${{ vars.KVM_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 300
    # The scripts need Debian. The lab needs `--privileged` for /dev/kvm, network namespaces and mounts.
    container:
      image: docker.io/library/rust:1.95.0-trixie
      options: >-
        --privileged --init --volume /dev:/dev
        --volume /usr/local/lib/android:/unused/android --volume /usr/share/dotnet:/unused/dotnet
    steps:
      # GitHub promises only 14 GB of free disk. Its runners are discarded after the job.
      - name: Delete the runner's SDKs for Android and .NET
        if: runner.environment == 'github-hosted'
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: scripts/nightly.sh ${{ matrix.options }} cluster
        env:
          # Only for reading Kata's digest. Runners share addresses, and so GitHub's limit for anonymous requests.
          GITHUB_TOKEN: ${{ github.token }}
        # Shorter than the job's limit, so that the logs are still uploaded.
        timeout-minutes: 280
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: lab-${{ matrix.name }}
          path: |
            target/parts.log
            target/lab-cluster/*.console
            target/lab-cluster/*.log
            target/lab-cluster/provisioner/*.log
            target/lab-cluster/report.json
            target/lab-cluster/answers
          retention-days: 14

  # A random operator and faults on container machines, with a new seed. The output has the seed and each step.
  random:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: docker.io/library/rust:1.95.0-trixie
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install --yes --no-install-recommends golang-go
      - run: scripts/k3s-versions.sh cluster::random

  # A failure prints its seed and the fewest steps that cause it.
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: docker.io/library/rust:1.95.0-trixie
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: scripts/simulate.sh
