namespace: muster
name: cluster
version: 1.0.1
readme: README.md
authors:
  - The Muster authors
description: Dynamic inventory, modules and roles for k3s clusters that Muster manages
license:
  - Apache-2.0
tags: [infrastructure, kubernetes, k3s]
