#!/bin/sh
# Print the path of the Python that the make targets run on: PYTHON3, or else the image's version.
# If the machine lacks that version, any other Python downloads it from conda-forge into .python/. That needs no root.
# With --no-download, print that other one instead. With --coverage, print the Python of .python-version.
# The exit status is 2 if no Python can be had.
set -eu
cd "$(dirname "$0")/.."

cannot() { printf 'set-up: %s\n' "$1" >&2; exit 2; }

# Prints the path of the program $1 if its version meets the condition $2, such as ">= (3, 10)".
# It runs outside the clone, where pyenv would follow .python-version. Links are resolved, because pyenv's are in a private home.
find_python() {
    (cd / && "$1" -c "import os, sys; print(os.path.realpath(sys.executable)) if sys.version_info[:2] $2 else sys.exit(1)" 2>/dev/null)
}

version=3.15
if [ "${1:-}" = --coverage ]; then
    version=$(cat .python-version)
    PYTHON3=
fi
minor=${version#3.}
downloaded=$(pwd -P)/.python/$version

if [ -n "${PYTHON3:-}" ]; then
    command -v "$PYTHON3" >/dev/null 2>&1 || cannot "PYTHON3=$PYTHON3 is missing; repeat this command without PYTHON3"
    case $PYTHON3 in /*) ;; */*) PYTHON3=$PWD/$PYTHON3 ;; esac
    find_python "$PYTHON3" ">= (3, $minor)" ||
        cannot "Python $version or newer is needed, this is $(cd / && "$PYTHON3" -V 2>&1); repeat this command without PYTHON3"
    exit
fi

# A download works only at the path for which it was made.
if [ "$(cat "$downloaded/.made-for" 2>/dev/null)" = "$downloaded" ]; then
    echo "$downloaded/bin/python$version"
    exit
fi

for candidate in "python$version" python3; do
    if find_python "$candidate" "== (3, $minor)"; then exit; fi
done
# pyenv may have it without having selected it.
if (export PYENV_VERSION="$version"; find_python "python$version" "== (3, $minor)"); then exit; fi

for candidate in python3 python3.15 python3.14 python3.13 python3.12 python3.11; do
    if downloader=$(find_python "$candidate" ">= (3, 10)"); then break; fi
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
        sh tools/uv.sh "$scratch/venv/bin/python" pip install --quiet --require-hashes --only-binary :all: \
            --constraints tools/requirements/lock.txt "$(grep -o '^py-rattler==[^ ]*' tools/requirements/lock.txt)" &&
        RATTLER_CACHE_DIR=$scratch/cache "$scratch/venv/bin/python" tools/conda_python.py install "$version" "$downloaded"
} >&2 || cannot "the download of Python has failed; it needs python3-venv, PyPI and conda-forge. Repeat this command, or install Python $version yourself"
rm -rf "$scratch"
# The machine's list may have a company's CA, which conda-forge's lacks.
[ ! -e /etc/ssl/certs/ca-certificates.crt ] || ln -sf /etc/ssl/certs/ca-certificates.crt "$downloaded/ssl/cert.pem"
echo "$downloaded" > "$downloaded/.made-for"
echo "$downloaded/bin/python$version"
