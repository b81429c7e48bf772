#!/bin/sh
# Build the manual as a site in dist/manual (see docs/conf.py). Fails on a broken link or a page that is in no index.
# Sphinx gets its own virtual environment. Needs no root.
set -eu
cd "$(dirname "$0")/.."
site=dist/manual
venv=build/manual
if ! cmp --quiet tools/requirements/docs.txt "$venv/docs.txt"; then
    rm -rf "$venv"
    python3=$(sh tools/python.sh)
    "$python3" -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --require-hashes --only-binary :all: -r tools/requirements/docs.txt
    cp tools/requirements/docs.txt "$venv"
fi
rm -rf "$site"
"$venv/bin/sphinx-build" --fail-on-warning --keep-going --quiet --doctree-dir "$venv/doctrees" --fresh-env --conf-dir docs . "$site"
echo '<!doctype html><title>metallb-py</title><meta http-equiv="refresh" content="0; url=docs/README.html">' > "$site/index.html"
echo "$site/index.html"
