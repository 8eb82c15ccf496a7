#!/bin/sh
# Usage: package.sh PYTHON DIRECTORY. Builds the Debian package from the unpacked wheel that contains this script.
# The package targets this host's architecture and C library, and the minor version of PYTHON.
set -eu
umask 022
unset PYTHONPATH PYTHONPYCACHEPREFIX
python=$1 dist=$2
packaging=$(dirname "$0")
code=$packaging/../..

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'exit 1' HUP INT TERM
root=$scratch/package
environment=$root/usr/lib/gary
version=$(sed -n 's/^__version__ = "\(.*\)"/\1/p' "$code/gary/__init__.py")
minor=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
architecture=$(dpkg --print-architecture)
case $minor in
3.1[1-4]) ;;
*) echo "The agent needs Python 3.11 to 3.14, and $python is $minor. See docs/operating/installing.md." >&2; exit 1 ;;
esac

add_environment() {
    libraries=$environment/lib/python$minor/site-packages
    "$python" -m venv --without-pip "$environment"
    # Python comes with pip as a wheel, which runs without being installed.
    pip=$("$python" -c 'import ensurepip as e, glob, sysconfig
print(max(glob.glob((sysconfig.get_config_var("WHEEL_PKG_DIR") or e.__path__[0] + "/_bundled") + "/pip-*.whl")))')
    "$environment/bin/python" "$pip/pip" --quiet --disable-pip-version-check install --no-compile --only-binary :all: \
        --require-hashes --requirement "$packaging/requirements-agent.lock"
    cp -R "$code"/* "$libraries"
    # Gary highlights no source code, so it never imports the lexers that Rich depends on.
    rm -rf "$libraries/joblib/test" "$libraries"/pygments/lexers/[a-z]*.py "$libraries"/pygments/lexers/_*_builtins.py
    # Precompile, so that dpkg tracks every file and Gary starts quickly for users who cannot write bytecode there.
    "$python" -m compileall -q -f -s "$root" -p / "$environment/lib"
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
    sed -e "s/@VERSION@/$version/; s/@PYTHON@/$minor/g; s/@ARCHITECTURE@/$architecture/" \
        -e "s/@OLDEST_PEER@/$oldest_peer/" \
        -e "s/@LIBC@/$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)/; s/@SIZE@/$(du -sk "$root" | cut -f1)/" \
        "$packaging/debian/$1" > "$scratch/filled"
    install -D -m "$2" "$scratch/filled" "$root/$3/$1"
}

add_environment
oldest_peer=$("$environment/bin/python" -P -c 'from gary.model.versions import OLDEST_PEER; print(OLDEST_PEER)')
add_completion bash bash-completion/completions/gary
add_completion zsh zsh/vendor-completions/_gary
add_completion fish fish/vendor_completions.d/gary.fish
use_python_of_debian
add_template gary 755 usr/bin
add_template 10-socket.conf 644 lib/systemd/system/gary.service.d
sed '1d; s|/usr/local/bin/|/usr/bin/|' "$packaging/gary.service" > "$root/lib/systemd/system/gary.service"
install -D -m 644 "$packaging/debian/copyright" "$root/usr/share/doc/gary/copyright"
mkdir -p "$root/etc/gary"
add_template control 644 DEBIAN
for script in postinst prerm postrm; do add_template "$script" 755 DEBIAN; done
(cd "$root" && find lib usr -type f -exec md5sum {} + > DEBIAN/md5sums)
dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$dist" >/dev/null
echo "$dist/gary_${version}_$architecture.deb"
