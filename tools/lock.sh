#!/bin/sh
# Regenerate the lock files, with versions and hashes for every supported Python. Needs uv. Run it after changing a dependency.
# In tools/requirements/: lock.txt is for development, docs.txt for `make docs`, and pip.txt pins pip. The others are parts of lock.txt:
# runtime.txt for the image, lab.txt for the demos, and deploy.txt for `make deploy`. That adds download.txt if it must get
# kubectl or Helm, and auth-provider.txt if lbctl may have to refresh the token of such a kubeconfig.
# Locked versions stay where they can; `tools/lock.sh --upgrade` moves them to the newest allowed ones, and with them
# python.txt, which pins the image's Python and its OpenSSL.
set -eu
cd "$(dirname "$0")/.."
compile() {
    uv pip compile --quiet --universal --python-version "$(cat .python-version)" --generate-hashes --no-strip-extras \
        --no-emit-index-url --no-emit-find-links --custom-compile-command tools/lock.sh "$@"
}
compile "$@" --all-extras pyproject.toml -o tools/requirements/lock.txt
part() {
    name=$1
    shift
    compile --constraint tools/requirements/lock.txt --no-annotate "$@" -o "tools/requirements/$name.txt"
}
part runtime --excludes tools/requirements/not-in-image.txt pyproject.toml
part lab --excludes tools/requirements/not-in-image.txt --extra lab pyproject.toml tools/requirements/editable.in
part deploy --excludes tools/requirements/not-in-image.txt --excludes tools/requirements/not-in-deploy.txt pyproject.toml tools/requirements/editable.in
echo py-rattler | part download -
echo kubernetes | part auth-provider -
compile "$@" --no-annotate tools/requirements/docs.in -o tools/requirements/docs.txt
echo pip | compile "$@" --no-annotate - -o tools/requirements/pip.txt
if [ "${1:-}" = --upgrade ]; then
    pins=$(uv run --quiet --no-project --with-requirements tools/requirements/download.txt tools/conda_python.py pin)
    echo "$pins" > tools/requirements/python.txt
fi
