#!/usr/bin/env bash
# Builds the packages for the architecture of this machine, a Debian system. Needs no Docker daemon.
#
#   packaging/build.sh [--pgo | --binary PATH] [--tables] [--out DIR] [--revision N] [PACKAGE…]
#
# PACKAGE is tar, deb, rpm, image, chart or debug; by default all are built. Without --binary, build_broker.sh builds the
# broker; with --pgo it uses profile-guided optimization, which takes three builds. DIR (target/packages) gets the packages
# instead of earlier ones. The version is that in Cargo.toml. N (1) distinguishes deb and rpm packages of one version.
# --tables adds milepost-tables, which is built unless TABLES_BINARY names it.
set -euo pipefail
umask 022
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$HERE/install_tools.sh"

binary='' out=$TARGET_DIR/packages revision=1 packages=() pgo='' tables=''
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=$(realpath "$2") && shift ;;
    --pgo) pgo=--pgo ;;
    --tables) tables=${TABLES_BINARY:-$TARGET_DIR/tables/release/milepost-tables} ;;
    --out) out=$(realpath -m "$2") && shift ;;
    --revision) revision=$2 && shift ;;
    tar | deb | rpm | image | chart | debug) packages+=("$1") ;;
    *) sed -n '2,9s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
    esac
    shift
done
[ -z "$pgo" ] || [ -z "$binary" ] || { echo '--pgo builds a broker, so it cannot be used with --binary' >&2 && exit 2; }
[ ${#packages[@]} -gt 0 ] || packages=(tar deb rpm image chart debug)

manifest() { sed -n "s/^$1 = \"\(.*\)\"$/\1/p" "$ROOT/Cargo.toml" | head -n 1; }
VERSION=$(manifest version)
SUMMARY='Kafka-compatible broker that stores records in object storage'
# In deb and rpm, a pre-release has a tilde: 0.2.0~rc.1 is older than 0.2.0.
PACKAGE_VERSION=${VERSION/-/\~}
ARCHITECTURE=$(dpkg --print-architecture)
# The time of all files in the packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$ROOT" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH

reproducible_tar() { tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner "$@"; }
# put PATH [MODE]: writes the standard input to a new file of the packages.
put() { install -D -m "${2:-644}" /dev/stdin "$FILES/$1"; }

# The pages of docs/ and the files that they link to. The pages move up by one directory.
copy_docs() ( # DIRECTORY
    cd "$ROOT"
    cp -r --no-preserve=mode docs/*.md docs/images "$1"
    cp --parents --no-preserve=mode {ARCHITECTURE,CHANGELOG,CONTRIBUTING}.md tests/{README.md,steps} \
        packaging/chart/{values,secured}.yaml src/reader/examples/count.rs "$1"
    sed -i 's,](\.\./,](,g; s,](docs/,](,g' "$1"/*.md
    sed -i 's,](\.\./docs/,](../,g' "$1"/*/README.md
)

# The files of deb and rpm, as they are installed. The other packages have some of them.
prepare_files() {
    local doc=usr/share/doc/milepost
    put usr/lib/systemd/system/milepost.service <"$HERE/linux/milepost.service"
    put usr/lib/sysusers.d/milepost.conf <"$HERE/linux/sysusers.conf"
    put etc/milepost/milepost.toml <"$HERE/linux/milepost.toml"
    put etc/milepost/environment 600 <"$HERE/linux/environment"
    "$binary" completions bash | put usr/share/bash-completion/completions/milepost
    "$binary" completions fish | put usr/share/fish/vendor_completions.d/milepost.fish
    "$binary" completions zsh | put usr/share/zsh/vendor-completions/_milepost
    "$binary" config reference --format man | gzip -9n | put usr/share/man/man1/milepost.1.gz
    put $doc/copyright <"$ROOT/LICENSE"
    copy_docs "$FILES/$doc"
    install -D -m 644 -t "$FILES/$doc/monitoring" "$HERE"/monitoring/{alerts.yml,table_alerts.yml,dashboard.json,prometheus.yml}
    python3 "$HERE/dependencies.py" "$ROOT" "$FILES/$doc"
    mkdir "$FILES/usr/bin"
    strip -o "$FILES/usr/bin/milepost" "$binary"
    [ -n "$tables" ] || return 0
    [ -n "${TABLES_BINARY:-}" ] || (cd "$ROOT/src/tables" && cargo build --locked --release --target-dir "$TARGET_DIR/tables")
    strip -o "$FILES/usr/bin/milepost-tables" "$tables"
    mkdir "$FILES/$doc/tables"
    python3 "$HERE/dependencies.py" "$ROOT/src/tables" "$FILES/$doc/tables"
}

build_tar() {
    local name=milepost-$VERSION-linux-$ARCHITECTURE
    mkdir "$WORK/$name"
    cp -a "$FILES"/usr/{bin,share} "$FILES/etc" "$WORK/$name"
    cp "$HERE/linux/milepost.service" "$WORK/$name/share/doc/milepost"
    sed -i 's,/usr/,/usr/local/,; s,/etc/milepost,/usr/local&,' \
        "$WORK/$name"/{share/doc/milepost/milepost.service,etc/milepost/milepost.toml}
    reproducible_tar -C "$WORK" -c "$name" | gzip -n >"$out/$name.tar.gz"
}

build_deb() {
    # dpkg-shlibdeps expects the directories of a source package.
    local tree=$WORK/debian/milepost libraries
    mkdir -p "$tree/DEBIAN"
    cp -a "$FILES/." "$tree"
    printf 'Source: milepost\n\nPackage: milepost\nArchitecture: any\n' >"$WORK/debian/control"
    libraries=$(cd "$WORK" && dpkg-shlibdeps -l"$DEBIAN_LIBRARIES" -O debian/milepost/usr/bin/*)
    install -m 755 "$HERE/linux/after_install" "$tree/DEBIAN/postinst"
    install -m 755 "$HERE/linux/before_remove" "$tree/DEBIAN/prerm"
    printf '/etc/milepost/%s\n' environment milepost.toml >"$tree/DEBIAN/conffiles"
    (cd "$FILES" && find usr -type f | sort | xargs md5sum) >"$tree/DEBIAN/md5sums"
    cat >"$tree/DEBIAN/control" <<END
Package: milepost
Version: $PACKAGE_VERSION-$revision
Architecture: $ARCHITECTURE
Maintainer: Milepost contributors
Section: net
Priority: optional
Installed-Size: $(du -sk --apparent-size "$FILES" | cut -f 1)
Depends: ${libraries#shlibs:Depends=}, ca-certificates, systemd
Description: $SUMMARY
$(manifest description | fold -s -w 76 | sed 's,^, ,; s, *$,,')
END
    dpkg-deb --root-owner-group --build -Zzstd -z9 "$tree" "$out" >/dev/null
}

build_rpm() {
    rpmbuild -bb --quiet "$HERE/linux/milepost.spec" --define "_topdir $WORK/rpm" --define "_rpmdir $out" \
        --define "package_version $PACKAGE_VERSION" --define "package_revision $revision" \
        --define "package_summary $SUMMARY" --define "package_description $(manifest description)" \
        --define "package_license $(manifest license)" \
        --define "package_files $FILES" --define "package_scripts $HERE/linux"
}

# The binaries, and Debian's libraries and CAs. There is no shell.
write_image() { # NAME TAG [FIND_EXPRESSION…]
    local from=$FILES FILES=$WORK/$1 libraries library package packages=(ca-certificates)
    mkdir "$FILES"
    (cd "$from" && find usr -type f \( -path 'usr/bin/*' -o -name copyright -o -name third-party-licences.txt \) "${@:3}" -exec cp --parents {} "$FILES" \;)
    put etc/milepost/milepost.toml <"$HERE/image/milepost.toml"
    # Not the bundle in /etc, which also has the private CAs of this machine.
    cat /usr/share/ca-certificates/mozilla/*.crt | put etc/ssl/certs/ca-certificates.crt
    echo 'hosts: files dns' | put etc/nsswitch.conf
    libraries=$(cd "$FILES/usr/bin" && LD_LIBRARY_PATH=$DEBIAN_LIBRARIES ldd -- *)
    for library in $(grep -o '/[^ ]*' <<<"$libraries" | sort -u); do
        install -D -m 755 "$library" "$FILES$library"
        packages+=("$(dpkg-query --search "*/${library##*/}" | sed -n "1s/:.*//p")")
    done
    # Scanners for vulnerabilities find the versions in these files.
    put etc/os-release </etc/os-release
    for package in "${packages[@]}"; do
        dpkg-query --status "$package" | put "var/lib/dpkg/status.d/$package"
        put "usr/share/doc/$package/copyright" <"/usr/share/doc/$package/copyright"
    done
    reproducible_tar -C "$FILES" -cf "$WORK/layer.tar" .
    mkdir "$FILES/var/lib/milepost" "$WORK/layout"
    reproducible_tar --owner=10001 --group=10001 -C "$FILES" -rf "$WORK/layer.tar" ./var/lib/milepost
    python3 "$HERE/image/layout.py" "$WORK/layer.tar" "$2" "$ARCHITECTURE" "$WORK/layout"
    reproducible_tar -C "$WORK/layout" -cf "$out/milepost-$VERSION-$1-$ARCHITECTURE.tar" \
        blobs index.json manifest.json oci-layout
    rm -r "$WORK/layout"
}

# milepost-tables is only in a second image, so that brokers need not pull it.
build_image() {
    write_image image "$VERSION" -not -path '*tables*'
    [ -z "$tables" ] || write_image tables "$VERSION-tables"
}

build_chart() {
    cp -r "$HERE/chart" "$WORK/chart"
    install -D -m 644 -t "$WORK/chart/monitoring" "$HERE"/monitoring/{alerts.yml,table_alerts.yml,dashboard.json}
    helm package "$WORK/chart" --version "$VERSION" --app-version "$VERSION" --destination "$out" >/dev/null
}

# Debuggers, profilers and backtraces find the file by the build id of the binary.
build_debug() {
    local id
    id=$(readelf --notes "$binary" | sed -n 's/.*Build ID: //p')
    local file=usr/lib/debug/.build-id/${id:0:2}/${id:2}.debug
    mkdir -p "$WORK/${file%/*}"
    objcopy --only-keep-debug "$binary" "$WORK/$file"
    reproducible_tar -C "$WORK" -c "$file" | gzip -n >"$out/milepost-$VERSION-debug-$ARCHITECTURE.tar.gz"
}

install_build_tools
# Searched first. The libgcc_s of a compiler outside of Debian is in no package, and the loader of the image would not find it.
DEBIAN_LIBRARIES=/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)
if [ -z "$binary" ]; then
    commit=$(git -C "$ROOT" describe --always --dirty --abbrev=12 --exclude '*')
    binary=$(MILEPOST_BUILD_COMMIT=$commit "$HERE/build_broker.sh" ${pgo:+"$pgo"})
fi
found=$("$binary" --version)
[[ $found == "milepost $VERSION "* ]] || { echo "$binary is $found, but Cargo.toml has $VERSION" >&2 && exit 1; }
WORK=$(mktemp -d) && FILES=$WORK/files
trap 'rm -rf "$WORK"' EXIT
prepare_files
mkdir -p "$out"
rm -f "$out"/milepost[-_]*.{tar.gz,deb,rpm,tar,tgz,cdx.json}
for package in "${packages[@]}"; do "build_$package"; done
cp "$FILES/usr/share/doc/milepost/milepost.cdx.json" "$out/milepost-$VERSION.cdx.json"
(cd "$out" && sha256sum milepost[-_]* >SHA256SUMS && stat --format '%10s  %n' milepost[-_]*)
