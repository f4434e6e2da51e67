# shellcheck shell=bash disable=SC2154
# The cases with a single broker. Sourced by case.sh.
BOOTSTRAP=localhost:9092

# Mounts a copy of the clean Debian system at `system`.
mount_system() {
    mkdir system changes overlay
    mount -t overlay -o "lowerdir=$PACKAGING_TOOLS/debian,upperdir=changes,workdir=overlay" overlay system
}

test_tar() {
    use_package "$PACKAGES"/milepost-*-linux-*.tar.gz
    mount_system
    mount -t proc proc system/proc
    tar -xf "$package" -C system/usr/local --strip-components=1
    chroot system milepost --version
    chroot --userspec=65534:65534 system sh -c 'cd /tmp && exec milepost serve --metrics-listen 127.0.0.1:9292' 2>broker.log &
    timed "start until ready" wait_ready
    write_records $BOOTSTRAP
    check_records $BOOTSTRAP
    kill $! && wait $!

    local share=system/usr/local/share id
    expect completions "milepost" "$(bash -c ". $share/bash-completion/completions/milepost; complete -p" | awk '{ print $NF }')"
    zgrep -q '^\.TH' $share/man/man1/milepost.1.gz
    grep -q 'tokio 1\.' $share/doc/milepost/third-party-licences.txt
    jq -e '[.components[].name] | any(. == "openraft") and all(. != "proptest")' "$PACKAGES"/*.cdx.json >/dev/null
    tar -xf "$PACKAGES"/milepost-*-debug-*.tar.gz -C system
    id=$(readelf --notes system/usr/local/bin/milepost | sed -n 's/.*Build ID: //p')
    nm --no-sort "system/usr/lib/debug/.build-id/${id:0:2}/${id:2}.debug" | grep -c BrokerServer >/dev/null
}

inside() { nsenter --target "$(pgrep --oldest --parent "$NSPAWN" --exact systemd)" --all "$@"; }
unit() { inside systemctl show milepost --value --property "$1"; }
has_booted() { [[ $(inside systemctl is-system-running) =~ ^(running|degraded)$ ]]; }

# test_service FORMAT INSTALL REMOVE: installs an earlier revision under systemd, upgrades it, and removes it.
test_service() {
    local install=$2 remove=$3 config=system/etc/milepost/milepost.toml process
    use_package "$PACKAGES"/*."$1"
    mount_system
    tar -xf "$PACKAGES"/milepost-*-linux-*.tar.gz --strip-components=1
    CARGO_NET_OFFLINE=true "$HERE/build.sh" --binary bin/milepost --out earlier --revision 0 "$1" >/dev/null
    cp earlier/*."$1" "system/opt/old.$1"
    cp "$package" "system/opt/new.$1"
    systemd-nspawn --directory system --register=no --keep-unit --console=read-only --boot >boot.log 2>&1 &
    NSPAWN=$!
    wait_until 0.3 has_booted
    inside journalctl --follow --unit milepost >broker.log &

    inside sh -c "$install /opt/old.$1" >>install.log 2>&1
    expect "state after the installation" inactive "$(unit ActiveState)"
    expect "findings of systemd-analyze" "" "$(inside systemd-analyze verify --man=no milepost.service 2>&1)"
    inside systemd-analyze security --threshold=20 milepost.service | sed -n '$s/.*Overall/ /p'
    timed "systemctl enable --now" inside timeout 60 systemctl --quiet enable --now milepost
    # No waiting: systemctl must not return before the broker is ready.
    curl --fail --silent --show-error http://127.0.0.1:9292/ready >/dev/null
    write_records $BOOTSTRAP

    process=$(unit MainPID)
    expect "user of the broker" milepost "$(inside stat --format %U "/proc/$process")"
    echo 'num_partitions = 7' >>$config
    inside sh -c "$install /opt/new.$1" >>install.log 2>&1
    expect "process after the upgrade" "$process" "$(unit MainPID)"
    expect "unit after the upgrade" enabled "$(unit UnitFileState)"
    grep -q 'num_partitions = 7' $config
    timed "systemctl restart" inside timeout 60 systemctl restart milepost
    check_records $BOOTSTRAP

    inside systemctl kill --signal KILL milepost
    wait_until 0.3 has_restarted
    check_records $BOOTSTRAP

    inside sh -c "$remove milepost" >>install.log 2>&1
    expect "state after the removal" inactive "$(unit ActiveState)"
    expect "files after the removal" system/var/lib/milepost "$(find system/{usr,var/lib,etc/systemd} -name '*milepost*' -prune)"
    [ -n "$(find system/var/lib/milepost/objects -type f)" ] || fail "the removal has deleted the records"
}

has_restarted() { [ "$(unit NRestarts) $(unit ActiveState)" = "1 active" ]; }

test_deb() { test_service deb "dpkg --install" "dpkg --purge"; }

# The system is a Debian, so the database of rpm does not have its libraries.
test_rpm() {
    test_service rpm "rpm --upgrade --nodeps" "rpm --erase"
    echo "  requires $(rpm --query --requires --package "$package" | grep -o 'GLIBC_[0-9.]*' | sort -V | tail -n 1)"
}

# As `docker run --read-only --network host --volume …:/var/lib/milepost`. containerd starts it with runc.
test_image() {
    use_package "$PACKAGES"/milepost-*-image-*.tar
    printf 'version = 2\ndisabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.grpc.v1.cri"]\n' >containerd.toml
    containerd --config containerd.toml --root "$WORK/containerd" 2>containerd.log &
    wait_until 0.2 ctr images import "$package"
    local image
    image=$(ctr images list --quiet)
    # Like Docker, a new volume gets the owner of the directory in the image.
    mkdir files && ctr images mount "$image" "$WORK/files" >/dev/null && cp -a files/var/lib/milepost volume
    ctr run --read-only --net-host --seccomp --mount "type=bind,src=$WORK/volume,dst=/var/lib/milepost,options=bind" \
        "$image" milepost </dev/null >broker.log 2>&1 &
    timed "start until ready" wait_ready
    expect "user of the broker" 10001 "$(stat --format %u "/proc/$(pgrep --exact milepost)")"
    write_records $BOOTSTRAP
    check_records $BOOTSTRAP
    ctr tasks kill milepost && wait $!
    [ "$(stat --format %s "$package")" -le 20000000 ] || fail "the image is larger than 20 MB"
    expect "programs of the image" milepost "$(ls files/usr/bin)"

    has_tables || return 0
    use_package "$PACKAGES"/milepost-*-tables-*.tar
    ctr images import "$package" >/dev/null
    ctr run --rm --read-only --seccomp "$image-tables" tables milepost-tables run --help </dev/null >/dev/null
}
