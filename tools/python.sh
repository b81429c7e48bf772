#!/bin/sh
# Print the path of the Python that the make targets run on: PYTHON3, or else the version in .python-version.
# If the machine lacks that version, any other Python downloads it from conda-forge into .python/. That needs no root.
# With --no-download, print that other one instead. The exit status is 2 if no Python can be had.
set -eu
cd "$(dirname "$0")/.."

cannot() { printf 'set-up: %s\n' "$1" >&2; exit 2; }
at_least() { "$1" -c "import sys; sys.exit(sys.version_info < (3, ${2#3.}))" 2>/dev/null; }

version=$(cat .python-version)
downloaded=$(pwd -P)/.python

if [ -n "${PYTHON3:-}" ]; then
    command -v "$PYTHON3" >/dev/null 2>&1 || cannot "PYTHON3=$PYTHON3 is missing; repeat this command without PYTHON3"
    at_least "$PYTHON3" "$version" ||
        cannot "Python $version or newer is needed, this is $("$PYTHON3" -V 2>&1); repeat this command without PYTHON3"
    echo "$PYTHON3"
    exit
fi

# A download works only at the path for which it was made.
if [ "$(cat "$downloaded/.made-for" 2>/dev/null)" = "$downloaded $version" ]; then
    echo "$downloaded/bin/python$version"
    exit
fi

# Links are resolved, because those of pyenv are in a home that the lab's unprivileged processes cannot read.
if "python$version" -c 'import os, sys; print(os.path.realpath(sys.executable))' 2>/dev/null; then exit; fi

downloader=
for candidate in python3 python3.15 python3.13 python3.12 python3.11; do
    if at_least "$candidate" 3.10; then downloader=$candidate; break; fi
done
[ -n "$downloader" ] ||
    cannot "Python $version is missing, and its download needs Python 3.10 or newer; run \"apt-get install python3\", \"dnf install python3.12\" or \"brew install python@$version\""
if [ "${1:-}" = --no-download ]; then
    echo "$downloader"
    exit
fi

echo "set-up: downloading Python $version from conda-forge into .python, about 50 MB" >&2
scratch=$PWD/build/python-download
rm -rf "$downloaded" "$scratch"
{
    "$downloader" -m venv "$scratch/venv" &&
        "$scratch/venv/bin/pip" install --quiet --disable-pip-version-check --require-hashes --only-binary :all: -r tools/requirements/download.txt &&
        RATTLER_CACHE_DIR=$scratch/cache "$scratch/venv/bin/python" tools/conda_python.py install "$downloaded"
} >&2 || cannot "the download of Python has failed; it needs python3-venv, PyPI and conda-forge. Repeat this command, or install Python $version yourself"
rm -rf "$scratch"
# The machine's list may have a company's CA, which conda-forge's lacks.
[ ! -e /etc/ssl/certs/ca-certificates.crt ] || ln -sf /etc/ssl/certs/ca-certificates.crt "$downloaded/ssl/cert.pem"
echo "$downloaded $version" > "$downloaded/.made-for"
echo "$downloaded/bin/python$version"
