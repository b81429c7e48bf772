#!/bin/sh
# Run uv: `tools/uv.sh PYTHON ARGUMENT...`, where PYTHON is that of a virtual environment, into which uv then installs.
# On its first use there, pip installs the locked uv. So nobody has to install uv, and a mirror in pip's settings serves both.
set -eu
python=$1
shift
root=$(dirname "$0")/..
bin=$(dirname "$python")

if [ ! -x "$bin/uv" ]; then
    sed -n '/^uv==/,/[^\\]$/p' "$root/tools/requirements/lock.txt" > "$bin/../uv.txt"
    "$python" -m pip install --quiet --disable-pip-version-check --require-hashes --only-binary :all: -r "$bin/../uv.txt" >&2
fi

pip_settings=$("$python" -m pip config list)
# Prints one of pip's settings. A list of several lines becomes one line.
of_pip() { printf '%s\n' "$pip_settings" | sed -n "s/='\\\\n/='/; s/\\\\n/ /g; s/.*\.$1='\(.*\)'/\1/p" | tail -n 1; }
mirror=${UV_DEFAULT_INDEX:-$(of_pip index-url)}
trusted_hosts=${UV_INSECURE_HOST:-$(of_pip trusted-host)}
[ -z "$mirror" ] || export UV_DEFAULT_INDEX="$mirror"
[ -z "$trusted_hosts" ] || export UV_INSECURE_HOST="$trusted_hosts"

# Files are copied, because tools/restore-owner.sh would give a link to root's cache to another user.
export UV_PYTHON="$python" UV_SYSTEM_CERTS=1 UV_LINK_MODE=copy UV_PYTHON_DOWNLOADS=never
exec "$bin/uv" "$@"
