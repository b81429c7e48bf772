#!/bin/sh
# Build the image, and push it as REGISTRY/metallb-py:TAG. Then push the chart, which names that image, as
# oci://REGISTRY/charts/metallb-py. Needs Podman and Helm, both logged in to the registry.
# TAG defaults to the chart's appVersion. ARCHITECTURES=amd64 builds only that one.
set -eu
cd "$(dirname "$0")/.."

cannot() { printf 'publish: %s\n' "$1" >&2; exit 2; }

case ${1:-} in
    ''|-*|*://*) cannot 'usage: tools/publish.sh REGISTRY [TAG], where REGISTRY is like registry.example.org/team' ;;
esac
for program in podman helm; do
    command -v "$program" >/dev/null || cannot "$program is missing; install it, and run this again"
done
python3=$(sh tools/python.sh)

# Registries reject upper case, which the name of an account may have.
registry=$(printf '%s' "${1%/}" | tr '[:upper:]' '[:lower:]')
tag=${2:-$(sed -n 's/^appVersion: //p' charts/metallb-py/Chart.yaml)}
image=$registry/metallb-py:$tag

work=$(mktemp -d)
manifest_list=localhost/metallb-py-publish:$$
trap 'rm -rf "$work"; podman manifest rm "$manifest_list" >/dev/null' EXIT
podman manifest create "$manifest_list"
# With this machine's base image, named by its ID, the other architecture needs no emulation.
base=$(podman build --quiet --target base .)
for architecture in ${ARCHITECTURES:-amd64 arm64}; do
    podman build --build-arg "BASE=$base" --platform "linux/$architecture" --manifest "$manifest_list" .
done
"$python3" -m tools.release chart --name "$image" --to "$work"

# The image comes first, so that no chart names an image that is missing.
podman manifest push --all "$manifest_list" "docker://$image"
helm push "$work"/metallb-py-*.tgz "oci://$registry/charts"
echo "publish: pushed $image and oci://$registry/charts/metallb-py"
