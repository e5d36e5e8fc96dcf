# Builds the files of a release. For a tag, it attaches them to a draft release, which a maintainer publishes.
# Publishing the release pushes its images to this repository's container registry.
# Start it manually on a branch to try the builds.
name: Release

on:
  push:
    tags: ["v*"]
  release:
    types: [published]
  workflow_dispatch:

permissions:
  contents: read

env:
  REGISTRY: ghcr.io

jobs:
  build:
    if: github.event_name != 'release'
    strategy:
      fail-fast: false
      matrix:
        include:
          - { part: source, runner: ubuntu-24.04 }
          - { part: client, runner: ubuntu-24.04 }
          - { part: chart, runner: ubuntu-24.04 }
          - { part: wheels, runner: ubuntu-24.04 }
          - { part: wheels, runner: ubuntu-24.04-arm }
          - { part: wheels, runner: macos-15 }
          - { part: image, runner: ubuntu-24.04 }
          - { part: image, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        if: matrix.part == 'chart' || matrix.part == 'image'
      - run: tools/nox -s ${{ matrix.part }}
        if: matrix.part != 'chart'
      - run: tools/nox -s chart -- "$REGISTRY/$GITHUB_REPOSITORY"
        if: matrix.part == 'chart'
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: ${{ matrix.part }}-${{ matrix.runner }}
          path: dist/
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          path: dist
          merge-multiple: true
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          tools/nox -s notes -- "$GITHUB_REF_NAME" >notes.md
          (cd dist && sha256sum -- *) >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/* SHA256SUMS

  # The images are not rebuilt, so the registry gets the archives that the maintainer has reviewed.
  push-images:
    if: github.event_name == 'release'
    runs-on: ubuntu-24.04 # it includes skopeo
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - name: Push the release's images
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY_AUTH_FILE: ${{ runner.temp }}/registry-auth.json
          TAG: ${{ github.event.release.tag_name }}
        run: |
          gh release download "$TAG" --dir dist --pattern '*.image.tar.gz' --pattern SHA256SUMS
          printf %s "$GH_TOKEN" | skopeo login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY"
          python3 tools/push_images.py "$TAG" dist "$REGISTRY/$GITHUB_REPOSITORY"
