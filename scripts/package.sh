#!/usr/bin/env bash
# Builds a tarball and a .deb of a campanile binary that runs on this machine, and of the simulator. Needs no root.
# Usage: scripts/package.sh BINARY SIMULATOR OUTDIR [MANUAL]. MANUAL is the site that `make docs` builds.
# GZIP_LEVEL=1 is faster than the default, 9.
set -euo pipefail
umask 022

if [[ $# -lt 3 || $# -gt 4 || ! -f $1 || ! -x $1 || ! -f $2 || ! -x $2 ]]; then
    echo "usage: $0 BINARY SIMULATOR OUTDIR [MANUAL], with the paths of the executables campanile and campanile-sim" >&2
    exit 2
fi
if [[ $# -eq 4 && ! -f $4/index.html ]]; then
    echo "package: $4 has no index.html; \`make docs\` builds the manual in target/manual" >&2
    exit 2
fi
mkdir -p "$3"
binary=$(realpath "$1")
simulator=$(realpath "$2")
out=$(realpath "$3")
manual=${4:+$(realpath "$4")}
repo=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
version=$("$binary" --version | cut -d' ' -f2)
name=campanile-$version-$(uname -m)-linux
level=${GZIP_LEVEL:-9}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# put PATH writes standard input to a file of both packages.
put() { mkdir -p "$(dirname "usr/$1")" && cat >"usr/$1"; }

mkdir -p usr/bin usr/share/man/man1 etc/campanile
install --strip "$binary" usr/bin/campanile
"$binary" manual usr/share/man/man1 >/dev/null
gzip -9n usr/share/man/man1/*
"$binary" completions bash | put share/bash-completion/completions/campanile
"$binary" completions zsh | put share/zsh/vendor-completions/_campanile
"$binary" completions fish | put share/fish/vendor_completions.d/campanile.fish
put share/doc/campanile/copyright <"$repo/LICENSE"
python3 "$repo/scripts/notices.py" --simulator | put share/doc/campanile/THIRD-PARTY-NOTICES
[[ -z $manual ]] || cp -r --no-preserve=mode "$manual" usr/share/doc/campanile/manual
install -D -m 644 -t usr/lib/systemd/system "$repo"/deploy/systemd/*.service
install -D -t usr/share/campanile/agent "$repo"/examples/agent/*.sh
install -D -m 644 -t usr/share/campanile/handover "$repo/examples/handover/split.py"
"$repo/scripts/install-simulator.sh" "$simulator" usr
install -m 644 "$repo/deploy/systemd/campanile.toml" etc/campanile/

# The tarball is laid out for /usr/local, where zsh searches another directory.
cp -al usr "$name"
cp -al etc "$name/"
mv "$name"/share/zsh/{vendor-completions,site-functions}
sed -i 's|=/usr/bin/campanile|=/usr/local/bin/campanile|' "$name"/lib/systemd/system/*.service
tar --create --sort=name --owner=0 --group=0 --numeric-owner "$name" | gzip "-$level" >"$out/$name.tar.gz"
echo "$out/$name.tar.gz"

if ! command -v dpkg-shlibdeps >/dev/null; then
    echo "package: skipped the .deb, dpkg-shlibdeps is missing (apt-get install dpkg-dev)" >&2
    exit 0
fi

# dpkg-shlibdeps only runs next to a debian/control, which may be empty.
mkdir -p debian root/DEBIAN
touch debian/control
# A compiler from outside Debian has its own libgcc, which no package owns. The .deb then depends on Debian's libgcc.
depends=$(dpkg-shlibdeps -O --ignore-missing-info usr/bin/campanile usr/lib/campanile/campanile-sim)
mv usr etc root/
architecture=$(dpkg --print-architecture)
# In a Debian version, ~ marks a pre-release.
sed -e "s/@VERSION@/${version/-/\~}/" -e "s/@ARCHITECTURE@/$architecture/" -e "s/@DEPENDS@/${depends#*=}/" \
    -e "s/@SIZE@/$(du -sk root | cut -f1)/" "$repo/deploy/debian/control" >root/DEBIAN/control
echo /etc/campanile/campanile.toml >root/DEBIAN/conffiles
install "$repo"/deploy/debian/{postinst,prerm,postrm} root/DEBIAN/
(cd root && find usr -type f -exec md5sum {} + >DEBIAN/md5sums)
deb=$out/campanile_${version}_$architecture.deb
dpkg-deb --root-owner-group -Zgzip "-z$level" --build root "$deb" >/dev/null
echo "$deb"
