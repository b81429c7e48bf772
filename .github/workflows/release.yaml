# A tag v1.2.3 publishes that version: the image and the chart in the registry of whoever owns this repository, and all files of dist/ as a release.
# The image and the files are signed by this workflow's identity; docs/development/release.md says how to check that.
name: release
on:
  push:
    tags: ["v*"]
permissions: {contents: read}

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
    - uses: actions/checkout@v6
      with: {persist-credentials: false}
    - uses: actions/setup-python@v6
      with: {python-version: "3.15"}
    - name: Compare the tag with the version
      run: |
        version=$(python3 -c 'from tools.release.product import product; print(product().version)')
        if [ "$GITHUB_REF_NAME" != "v$version" ]; then
          echo "::error::The tag is $GITHUB_REF_NAME, but pyproject.toml has version $version. Correct it, or push the tag v$version."
          exit 1
        fi

  test:
    needs: version
    uses: ./.github/workflows/test.yaml

  workstations:
    needs: version
    uses: ./.github/workflows/workstations.yaml

  build:
    needs: [test, workstations]
    runs-on: ubuntu-24.04
    container: debian:12  # Its packages are the image's.
    outputs: {image: "${{ steps.image.outputs.name }}"}
    steps:
    - id: image  # Registries reject upper case, which the name of an account may have.
      shell: bash
      run: echo "name=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/metallb-py:$GITHUB_REF_NAME" >> "$GITHUB_OUTPUT"
    - run: apt-get update && apt-get install --yes ca-certificates git make python3-venv
    - uses: actions/checkout@v6
    - run: git config --global --add safe.directory "$PWD"
    - run: make release IMAGE="$IMAGE"
      env: {IMAGE: "${{ steps.image.outputs.name }}"}
    - uses: actions/upload-artifact@v6
      with: {name: dist, path: dist}
    - run: make docs  # A broken link in the manual stops the release.

  lbctl:
    needs: build
    strategy:
      matrix: {os: [macos-15, ubuntu-24.04, ubuntu-24.04-arm], python: ["3.14", "3.15"]}
    runs-on: ${{ matrix.os }}
    steps:
    - uses: actions/checkout@v6
    - uses: actions/setup-python@v6
      with: {python-version: "${{ matrix.python }}"}
    - uses: actions/download-artifact@v7
      with: {name: dist, path: dist}
    - run: python3 dist/lbctl check docs/examples/*.yaml
    - run: python3 dist/lbctl maintenance --help

  publish:
    needs: [build, lbctl]
    env: {IMAGE: "${{ needs.build.outputs.image }}"}
    runs-on: ubuntu-24.04
    permissions: {contents: write, packages: write, id-token: write}
    steps:
    - uses: actions/download-artifact@v7
      with: {name: dist, path: dist}
    - uses: sigstore/cosign-installer@v3
    - run: |
        mkdir -p ~/.docker
        echo "${{ github.token }}" | podman login ghcr.io --username "${{ github.actor }}" --password-stdin --authfile ~/.docker/config.json
        export REGISTRY_AUTH_FILE=~/.docker/config.json
        podman manifest create "$IMAGE"
        for file in dist/*.tar; do podman manifest add "$IMAGE" "oci-archive:$file"; done
        podman manifest push --all --digestfile digest "$IMAGE" "docker://$IMAGE"
        helm push dist/metallb-py-*.tgz "oci://${IMAGE%/*}/charts" --registry-config ~/.docker/config.json
        cosign sign --yes "${IMAGE%:*}@$(cat digest)"
        cosign sign-blob --yes --bundle dist/SHA256SUMS.bundle dist/SHA256SUMS
    - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --generate-notes dist/*
      env: {GH_TOKEN: "${{ github.token }}"}
    - name: Check that nodes can pull without a login
      run: |
        for package in "$IMAGE" "${IMAGE%/*}/charts/metallb-py:${GITHUB_REF_NAME#v}"; do
          skopeo inspect --raw --no-creds "docker://$package" >/dev/null ||
            echo "::warning::$package cannot be pulled without a login. Make the package public in its settings."
        done
