#!/bin/sh
# Usage: build.sh wheel|package PYTHON DIRECTORY. `make wheel` and `make package` run it from the checkout's root.
set -eu
umask 022
unset PYTHONPATH PYTHONPYCACHEPREFIX
what=$1 python=$2 dist=$3

if [ "$what" = package ] && ! command -v dpkg-deb >/dev/null; then
    echo "Cannot build a Debian package: dpkg-deb is not installed. Build it on the target system. Try: make wheel" >&2
    exit 1
fi

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'exit 1' HUP INT TERM
wheel=$dist/gary-$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)-py3-none-any.whl
pip=$scratch/tools/bin/pip

"$python" -m venv "$scratch/tools"
sed -n '/^setuptools==/,/# via/p' requirements.lock > "$scratch/tools.lock"
"$pip" --quiet install --no-compile --require-hashes --requirement "$scratch/tools.lock"
# Build from a copy, because setuptools would include leftovers from earlier builds in the checkout.
mkdir "$scratch/source"
cp -RL pyproject.toml README.md LICENSE crdt gary gossip simulations "$scratch/source"
"$pip" --quiet wheel --no-deps --no-build-isolation --wheel-dir "$dist" "$scratch/source"
echo "$wheel"

if [ "$what" = package ]; then
    "$python" -m zipfile --extract "$wheel" "$scratch/code"
    sh "$scratch/code/gary/packaging/package.sh" "$python" "$dist"
fi
