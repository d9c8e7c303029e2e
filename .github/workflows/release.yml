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
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Make the artifacts, and install and run each
        # Both scripts install packages, and the tests mount file systems.
        run: |
          sudo env "PATH=$PATH" "HOME=$HOME" bash .ci/release
          sudo env "PATH=$PATH" "HOME=$HOME" QUORATE_PROGRAM=target/x86_64-unknown-linux-musl/release/quorate \
            RELEASE_DIST=target/dist RELEASE_CHECKS=artifacts bash .ci/conformance release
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
      - name: Push the images
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          version=${GITHUB_REF_NAME#v}
          skopeo login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_PASSWORD"
          for name in quorate quorate-db quorate-operator; do
            skopeo copy "oci-archive:$name-$version-amd64.oci.tar" "docker://$REGISTRY/$name:$version"
          done
