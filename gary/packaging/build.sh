#!/bin/sh
# Usage: build.sh wheel|package PYTHON DIRECTORY. `make wheel` and `make package` run it from the checkout's root.
# The package targets this host's architecture and C library, and the minor version of PYTHON.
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
root=$scratch/package
environment=$root/usr/lib/gary
version=$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
minor=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
wheel=$dist/gary-$version-py3-none-any.whl

pip() {
    "$scratch/tools/bin/pip" --quiet "$@"
}

make_wheel() {
    "$python" -m venv "$scratch/tools"
    sed -n '/^setuptools==/,/# via/p' requirements.lock > "$scratch/tools.lock"
    pip install --no-compile --require-hashes --requirement "$scratch/tools.lock"
    # Build from a copy, because setuptools would include leftovers from earlier builds in the checkout.
    mkdir "$scratch/source"
    cp -R pyproject.toml README.md LICENSE crdt gary gossip simulations "$scratch/source"
    pip wheel --no-deps --no-build-isolation --wheel-dir "$dist" "$scratch/source"
    echo "$wheel"
}

add_environment() {
    "$python" -m venv --without-pip "$environment"
    pip --python "$environment/bin/python" install --no-compile --only-binary :all: \
        --require-hashes --requirement requirements-agent.lock
    pip --python "$environment/bin/python" install --no-compile --no-deps --no-index --find-links "$dist" "gary==$version"
    rm -rf "$environment"/lib/*/site-packages/joblib/test
    # Precompile, so that dpkg tracks every file and Gary starts quickly for users who cannot write bytecode there.
    # Gary highlights no source code, so it never imports the lexers that Rich depends on.
    "$python" -m compileall -q -f -x '/pygments/lexers/[a-z]' -s "$root" -p / "$environment/lib"
}

add_completion() {
    "$environment/bin/python" -P -m gary completion "$1" > "$scratch/completion"
    install -D -m 644 "$scratch/completion" "$root/usr/share/$2"
}

use_python_of_debian() {
    rm -r "${environment:?}"/bin/* "$environment/include"
    ln -s "/usr/bin/python$minor" "$environment/bin/python"
    printf 'home = /usr/bin\ninclude-system-site-packages = false\n' > "$environment/pyvenv.cfg"
}

add_template() {
    sed -e '/^@REFUSAL@$/{r gary/packaging/debian/refusal' -e 'd}' "gary/packaging/debian/$1" |
        sed -e "s/@VERSION@/$version/; s/@PYTHON@/$minor/g; s/@ARCHITECTURE@/$architecture/" \
            -e "s/@LIBC@/$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)/; s/@SIZE@/$(du -sk "$root" | cut -f1)/" \
            > "$scratch/filled"
    install -D -m "$2" "$scratch/filled" "$root/$3/$1"
}

make_package() {
    architecture=$(dpkg --print-architecture)
    add_environment
    add_completion bash bash-completion/completions/gary
    add_completion zsh zsh/vendor-completions/_gary
    add_completion fish fish/vendor_completions.d/gary.fish
    use_python_of_debian
    add_template gary 755 usr/bin
    add_template 10-socket.conf 644 lib/systemd/system/gary.service.d
    sed '1d; s|/usr/local/bin/|/usr/bin/|' docs/operating/gary.service > "$root/lib/systemd/system/gary.service"
    install -D -m 644 LICENSE "$root/usr/share/doc/gary/copyright"
    mkdir -p "$root/etc/gary"
    add_template control 644 DEBIAN
    for script in preinst postinst prerm postrm; do add_template "$script" 755 DEBIAN; done
    (cd "$root" && find lib usr -type f -exec md5sum {} + > DEBIAN/md5sums)
    dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$dist" >/dev/null
    echo "$dist/gary_${version}_$architecture.deb"
}

make_wheel
if [ "$what" = package ]; then make_package; fi
