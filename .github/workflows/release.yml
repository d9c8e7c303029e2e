# Makes, tests and publishes the artifacts of a tag. CONTRIBUTING.md has the steps before it.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

defaults:
  run:
    shell: bash

jobs:
  # Only this job runs the code of dependencies, so it can write nothing and sees no secret.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      # The scripts install packages, and the tests mount file systems.
      - name: Make the artifacts for x86-64
        run: sudo env "PATH=$PATH" "HOME=$HOME" bash .ci/release
      - name: Make the artifacts for ARM64
        run: sudo env "PATH=$PATH" "HOME=$HOME" RELEASE_ARCH=arm64 bash .ci/release
      - name: Install and run each
        run: |
          sudo env "PATH=$PATH" "HOME=$HOME" QUORATE_PROGRAM=target/pgo/quorate \
            RELEASE_DIST=target/dist bash .ci/conformance release arm64
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - name: Create the release
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Quorate ${GITHUB_REF_NAME#v}" \
            --notes "CHANGELOG.md lists the changes, and docs/operations/install.md explains these files." ./*

  # It runs if the repository has the variable REGISTRY, as HOST/PATH, and the two secrets.
  images:
    needs: publish
    if: vars.REGISTRY != ''
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - name: Push each image, with one name for both architectures
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          version=${GITHUB_REF_NAME#v}
          buildah login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_PASSWORD"
          for name in quorate quorate-db quorate-operator; do
            buildah manifest create "$name-all"
            for arch in amd64 arm64; do
              buildah manifest add "$name-all" "oci-archive:$name-$version-$arch.oci.tar"
            done
            buildah manifest push --all "$name-all" "docker://$REGISTRY/$name:$version"
          done
