# Publishes the wheels, the sdist, the image, the Helm chart and the manual. docs/developers/release.md describes the repository
# settings that it needs.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

concurrency: release

defaults:
  run:
    shell: bash

env:
  REGISTRY: ${{ vars.REGISTRY }}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
    with:
      commands: '[".ci/run", "make test-extended", "make test-consistency", "make test-system"]'

  build:
    name: Build the release files
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check the version
        id: names
        run: |
          version=${GITHUB_REF_NAME#v}
          fail() { echo "::error::$1"; exit 1; }
          require() { grep --quiet --line-regexp --fixed-strings "$2" "$1" || fail "$1 lacks the line: $2"; }
          require src/nodegate/__init__.py "__version__ = \"$version\""
          require deploy/chart/Chart.yaml "version: $version"
          require deploy/chart/Chart.yaml "appVersion: $version"
          require CHANGELOG.md "## $version"
          [ -n "$REGISTRY" ] || fail "set the repository variable REGISTRY to the host of a container registry"
          echo "version=$version" >> "$GITHUB_OUTPUT"
          echo "image=$REGISTRY/${GITHUB_REPOSITORY,,}" >> "$GITHUB_OUTPUT"
      - run: make dist docs
      - name: Package the chart
        env:
          IMAGE: ${{ steps.names.outputs.image }}
        run: |
          sed --in-place "s|^  repository: nodegate$|  repository: $IMAGE|" deploy/chart/values.yaml
          helm package deploy/chart --destination dist
      - name: Write the checksums and the release notes
        env:
          VERSION: ${{ steps.names.outputs.version }}
        run: |
          awk -v title="## $VERSION" '/^## / { inside = ($0 == title); next } inside' CHANGELOG.md > notes.md
          cd dist
          sha256sum nodegate-* > SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: |
            dist
            notes.md
          if-no-files-found: error
      - uses: actions/upload-pages-artifact@v5
        with:
          path: build/site

  smoke-test:
    name: Run the wheel (${{ matrix.runner }})
    needs: build
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - name: Install the wheel and run the demo
        run: |
          python3 -m venv venv
          venv/bin/pip install dist/*_"$(uname -m)".whl
          venv/bin/nodegate demo --once

  registry:
    name: Push the image and the chart
    needs: [ci, build, smoke-test]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    env:
      IMAGE: ${{ needs.build.outputs.image }}
      VERSION: ${{ needs.build.outputs.version }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
      - uses: docker/setup-qemu-action@96fe6ef7f33517b61c61be40b68a1882f3264fb8 # v4.2.0
        with:
          platforms: arm64
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - name: Log in
        env:
          USERNAME: ${{ vars.REGISTRY_USER || github.actor }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          docker login --username "$USERNAME" --password-stdin "$REGISTRY" <<< "$PASSWORD"
          helm registry login --username "$USERNAME" --password-stdin "$REGISTRY" <<< "$PASSWORD"
      - name: Push the image
        run: |
          docker buildx build --platform linux/amd64,linux/arm64 --push --tag "$IMAGE:$VERSION" --tag "$IMAGE:latest" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" \
            --label "org.opencontainers.image.version=$VERSION" .
      - name: Push the chart
        run: helm push "dist/nodegate-$VERSION.tgz" "oci://${IMAGE%/*}/charts"

  release:
    name: Publish the release
    needs: registry
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --notes-file notes.md

  manual:
    name: Publish the manual
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v5
