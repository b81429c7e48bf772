#!/bin/sh
# After a set-up through sudo, give what it made to the owner of the clone. Otherwise `make test-quick` and `pipx install .`
# could not write there without root. No mode changes.
set -eu
cd "$(dirname "$0")/.."
[ "$(id -u)" = 0 ] || exit 0
[ "$(stat --format=%u .)" != 0 ] || exit 0

restore="chown --no-dereference --from=0 --reference=."
mkdir -p build
$restore build
for made in .python .venv build/coverage-venv; do
    [ ! -e "$made" ] || $restore --recursive "$made"
done
# shellcheck disable=SC2086
find ./* -name __pycache__ -prune -exec $restore --recursive {} +
