# Started by hand, also in a fork: pushes the image and the chart to the registry of whoever owns this repository.
# Unlike release.yaml, it runs no tests and signs nothing.
name: publish
on:
  workflow_dispatch:
    inputs:
      tag: {description: "Image tag (default: the commit)", required: false}
permissions: {contents: read, packages: write}

jobs:
  publish:
    runs-on: ubuntu-24.04  # It has Podman and Helm.
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@v6
      with: {persist-credentials: false}
    - run: |
        echo "$TOKEN" | podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
        echo "$TOKEN" | helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
      env: {TOKEN: "${{ github.token }}"}
    - run: tools/publish.sh "ghcr.io/$GITHUB_REPOSITORY_OWNER" "${TAG:-$(git rev-parse --short HEAD)}"
      env: {TAG: "${{ inputs.tag }}"}
