#!/usr/bin/env bash
# Builds all packages for the architecture of this machine: tar.gz, deb, rpm, image and Helm chart.
#
#   packaging/build.sh [--binary PATH] [--out DIR]
#
# PATH is a `milepost` that exists; otherwise cargo builds one, which takes several minutes. DIR (target/packages) gets
# the packages instead of earlier ones. The image is an OCI layout that Docker can load, too. The version is that in
# Cargo.toml. Needs neither root nor a Docker daemon, but the tools of install_tools.sh.
set -eu
umask 022
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
ROOT=$(dirname "$HERE")
TARGET=${CARGO_TARGET_DIR:-$ROOT/target}
PATH=$PATH:${PACKAGING_TOOLS:-$TARGET/packaging-tools}/conda/bin
binary='' out=$TARGET/packages
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=$2 && shift 2 ;;
    --out) out=$2 && shift 2 ;;
    *) sed -n '2,8s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
    esac
done

# The value of a key in Cargo.toml.
manifest() { sed -n "s/^$1 = \"\(.*\)\"$/\1/p" "$ROOT/Cargo.toml" | head -n 1; }

VERSION=$(manifest version)
SUMMARY='Kafka-compatible broker that stores records in object storage'
# In deb and rpm, a pre-release has a tilde: 0.2.0~rc.1 is older than 0.2.0.
PACKAGE_VERSION=${VERSION/-/\~}
ARCHITECTURE=$(dpkg --print-architecture)
# Equal sources result in equal packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$ROOT" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH

reproducible_tar() {
    tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --mode=u+rw,go=rX --owner=0 --group=0 --numeric-owner "$@"
}

# The files of deb and rpm, as they are installed.
prepare_files() {
    local files=$WORK/files
    install -D -m 755 "$WORK/milepost" "$files/usr/bin/milepost"
    install -D -m 644 "$HERE/linux/milepost.service" "$files/usr/lib/systemd/system/milepost.service"
    install -D -m 644 "$HERE/linux/sysusers.conf" "$files/usr/lib/sysusers.d/milepost.conf"
    install -D -m 644 "$HERE/linux/milepost.toml" "$files/etc/milepost/milepost.toml"
    install -D -m 600 "$HERE/linux/environment" "$files/etc/milepost/environment"
    install -D -m 644 "$ROOT/LICENSE" "$files/usr/share/doc/milepost/copyright"
    install -m 644 "$ROOT"/docs/{operations,security}.md "$WORK/third-party-licences.txt" \
        "$files/usr/share/doc/milepost"
}

build_tar() {
    local name=milepost-$VERSION-linux-$ARCHITECTURE
    install -D -m 755 "$WORK/milepost" "$WORK/$name/milepost"
    install -m 644 "$ROOT/LICENSE" "$WORK/third-party-licences.txt" "$ROOT"/docs/{operations,security}.md \
        "$HERE"/linux/milepost.{service,toml} "$WORK/$name"
    reproducible_tar -C "$WORK" -c "$name" | gzip -n >"$out/$name.tar.gz"
}

build_deb() {
    # dpkg-shlibdeps expects the directories of a source package.
    local tree=$WORK/debian/milepost libraries
    mkdir -p "$tree/DEBIAN"
    cp -a "$WORK/files/." "$tree"
    printf 'Source: milepost\n\nPackage: milepost\nArchitecture: any\n' >"$WORK/debian/control"
    libraries=$(cd "$WORK" && dpkg-shlibdeps -O debian/milepost/usr/bin/milepost)
    install -m 755 "$HERE/linux/after_install" "$tree/DEBIAN/postinst"
    install -m 755 "$HERE/linux/before_remove" "$tree/DEBIAN/prerm"
    printf '/etc/milepost/%s\n' environment milepost.toml >"$tree/DEBIAN/conffiles"
    cat >"$tree/DEBIAN/control" <<END
Package: milepost
Version: $PACKAGE_VERSION
Architecture: $ARCHITECTURE
Maintainer: Milepost contributors
Section: net
Priority: optional
Installed-Size: $(du -sk "$WORK/files" | cut -f 1)
Depends: ${libraries#shlibs:Depends=}, ca-certificates, systemd
Description: $SUMMARY
$(manifest description | fold -s -w 76 | sed 's,^, ,; s, *$,,')
END
    dpkg-deb --root-owner-group --build -Zzstd -z9 "$tree" \
        "$out/milepost_${PACKAGE_VERSION}_$ARCHITECTURE.deb" >/dev/null
}

build_rpm() {
    rpmbuild -bb --quiet "$HERE/linux/milepost.spec" --define "_topdir $WORK/rpm" --define "_rpmdir $out" \
        --define "_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm" \
        --define "package_version $PACKAGE_VERSION" --define "package_license $(manifest license)" \
        --define "package_summary $SUMMARY" --define "package_description $(manifest description)" \
        --define "package_files $WORK/files" --define "package_scripts $HERE/linux"
}

# The binary, its libraries from this machine, and the CAs. There is no shell.
prepare_image_files() {
    local files=$WORK/image-files library package packages=(ca-certificates)
    install -D -m 755 "$WORK/milepost" "$files/usr/bin/milepost"
    install -D -m 644 "$HERE/image/milepost.toml" "$files/etc/milepost/milepost.toml"
    install -D -m 644 /etc/ssl/certs/ca-certificates.crt "$files/etc/ssl/certs/ca-certificates.crt"
    install -D -m 644 "$ROOT/LICENSE" "$files/usr/share/doc/milepost/copyright"
    install -m 644 "$WORK/third-party-licences.txt" "$files/usr/share/doc/milepost"
    # Without this file, glibc asks the name server before it reads /etc/hosts.
    echo 'hosts: files dns' >"$files/etc/nsswitch.conf"
    for library in $(ldd "$WORK/milepost" | grep -o '/[^ ]*'); do
        install -D -m 755 "$library" "$files$library"
        packages+=("$(dpkg-query --search "$library" "$(realpath "$library")" 2>/dev/null | head -n 1 | cut -d : -f 1)")
    done
    # Scanners for vulnerabilities find the versions in status.d.
    mkdir -p "$files/var/lib/dpkg/status.d"
    for package in "${packages[@]}"; do
        dpkg-query --status "$package" >"$files/var/lib/dpkg/status.d/$package"
        install -D -m 644 "/usr/share/doc/$package/copyright" "$files/usr/share/doc/$package/copyright"
    done
}

build_image() {
    local layout=$WORK/image layer=$WORK/layer.tar
    local image=(--image "$layout:$VERSION") date history
    date=$(date --utc --date="@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ)
    history=(--history.created "$date" --history.author milepost)
    prepare_image_files
    reproducible_tar -C "$WORK/image-files" -cf "$layer" .
    mkdir -p "$WORK/data/var/lib/milepost"
    reproducible_tar --owner=10001 --group=10001 -C "$WORK/data" -rf "$layer" ./var/lib/milepost
    umoci init --layout "$layout"
    umoci new "${image[@]}"
    umoci raw add-layer "${image[@]}" "${history[@]}" "$layer"
    umoci config "${image[@]}" "${history[@]}" --created "$date" --architecture "$ARCHITECTURE" --os linux \
        --config.user 10001:10001 --config.entrypoint /usr/bin/milepost --config.cmd serve \
        --config.env MILEPOST_CONFIG=/etc/milepost/milepost.toml --config.volume /var/lib/milepost \
        --config.exposedports 9092/tcp --config.exposedports 9292/tcp \
        --config.label "org.opencontainers.image.version=$VERSION" \
        --config.label "org.opencontainers.image.licenses=$(manifest license)"
    umoci gc --layout "$layout"
    python3 "$HERE/image/docker_manifest.py" "$layout" "milepost:$VERSION"
    reproducible_tar -C "$layout" -cf "$out/milepost-$VERSION-image-$ARCHITECTURE.tar" .
}

if [ -z "$binary" ]; then
    (cd "$ROOT" && cargo build --locked --profile dist --bin milepost)
    binary=$TARGET/dist/milepost
fi
found=$("$binary" --version)
[ "$found" = "milepost $VERSION" ] || { echo "$binary is $found, but Cargo.toml has version $VERSION" >&2 && exit 1; }
mkdir -p "$out"
out=$(cd "$out" && pwd)
rm -f "$out"/milepost[-_]*.{tar.gz,deb,rpm,tar,tgz}
WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
strip -o "$WORK/milepost" "$binary"
python3 "$HERE/third_party_licences.py" "$ROOT/Cargo.lock" >"$WORK/third-party-licences.txt"
prepare_files
build_tar
build_deb
build_rpm
build_image
helm package "$HERE/chart" --version "$VERSION" --app-version "$VERSION" --destination "$out" >/dev/null
(cd "$out" && sha256sum milepost* >SHA256SUMS && du -h --apparent-size milepost*)
