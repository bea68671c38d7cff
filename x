#!/usr/bin/env bash
# Starts the developer commands: installs the packages that this machine lacks, then runs xtask. See `./x --help`.
#
# Works on Debian 12 and 13, as root or with sudo; on Ubuntu 24.04 it has not been tested. Installs only missing packages; if there
# are none, this takes less than 0.1 s. The script has no list of machines or mirrors: it asks apt what can be installed and from where.
set -euo pipefail
cd "$(dirname "$0")"

# Required packages: group, package, and a file or command that proves that it is installed, by apt or otherwise. The last
# field may be a glob; no field may contain blanks. The groups `bench` and `soak` are installed only for the commands of these
# names.
needed() {
    cat <<'NEEDED'
build     gcc                         gcc
build     libc6-dev                   /usr/include/stdlib.h
build     pkg-config                  pkg-config
build     libvirt-dev                 /usr/include/libvirt/libvirt.h
hosts     libvirt-daemon-system       libvirtd
hosts     libvirt-daemon-driver-qemu  /usr/lib/*/libvirt/connection-driver/libvirt_driver_qemu.so
hosts     libvirt-clients             virsh
hosts     qemu-system-x86             qemu-system-x86_64
hosts     qemu-utils                  qemu-img
hosts     ovmf                        /usr/share/OVMF/OVMF_CODE*.fd
hosts     swtpm                       swtpm
hosts     swtpm-tools                 swtpm_setup
hosts     iproute2                    ip
hosts     nftables                    nft
hosts     faketime                    /usr/lib/*/faketime/libfaketimeMT.so.1
hosts     util-linux                  unshare
hosts     qemu-block-extra            /usr/lib/*/qemu/block-rbd.so
tests     ceph-mon                    ceph-mon
tests     ceph-mgr                    ceph-mgr
tests     ceph-osd                    ceph-osd
tests     btrfs-progs                 mkfs.btrfs
tests     xfsprogs                    mkfs.xfs
tests     libeatmydata1               /usr/lib/*/libeatmydata.so
tests     openssl                     openssl
tests     prometheus                  promtool
images    mmdebstrap                  mmdebstrap
images    debian-archive-keyring      /usr/share/keyrings/debian-archive-keyring.gpg
images    cpio                        cpio
images    e2fsprogs                   mke2fs
images    fdisk                       sfdisk
images    mtools                      mformat
images    syslinux                    syslinux
images    syslinux-common             /usr/lib/syslinux/mbr/mbr.bin
images    grub-common                 grub-mkimage
images    grub-pc-bin                 /usr/lib/grub/i386-pc/boot.img
package   debhelper                   dh
package   dpkg-dev                    dpkg-buildpackage
package   help2man                    help2man
soak      bindfs                      bindfs
soak      bird2                       bird
soak      frr                         vtysh
soak      guestfish                   guestfish
soak      linux-image-amd64           /boot/vmlinuz-*
soak      libguestfs-xfs              /usr/lib/*/guestfs/supermin.d/*packages-xfs
soak      jq                          jq
soak      ipmitool                    ipmitool
soak      openipmi                    ipmi_sim
soak      python3-aiosmtpd            /usr/lib/python3/dist-packages/aiosmtpd/smtp.py
soak      python3-venv                /usr/lib/python3*/ensurepip/__init__.py
soak      lintian                     lintian
bench     etcd-server                 etcd
NEEDED
}

say() { echo "x: $*" >&2; }

die() {
    say "$*"
    exit 69
}

# present PROBE: whether this path, glob or command exists.
present() {
    case $1 in
    /*) compgen -G "$1" > /dev/null ;;
    *) command -v "$1" > /dev/null ;;
    esac
}

missing_packages() {
    local group package probe
    while read -r group package probe; do
        case $group in bench | soak) [ "$asked" = "$group" ] || continue ;; esac
        present "$probe" || echo "$package"
    done < <(needed)
    # Ubuntu has Chromium only as a snap, which its users install themselves.
    [ "$(os_release ID)" != debian ] || present "${BERTH_CHROMIUM:-chromium}" || echo chromium
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# --- apt

# Options for every installation: no recommended packages, no questions, and wait up to 300 s for another running apt.
apt_install=(--no-install-recommends -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold)

# can_install ARGUMENT...: whether apt would install these without removing a package. Sets $apt_says to apt's output.
apt_says=
can_install() {
    apt_says=$(LC_ALL=C apt-get -s -q "${apt_install[@]}" install "$@" 2>&1) && ! grep -q '^Remv ' <<< "$apt_says"
}

# Installed packages that no apt source offers any more, as "package version". There are few of them on any machine.
installed_from_nowhere() {
    LC_ALL=C apt list --installed 2> /dev/null | sed -n 's|^\([^/]*\)/[^ ]*now \([^ ]*\) .*\[installed,local\]$|\1 \2|p'
}

# The suites that such a version may come from, the most likely first: backports are marked in the version; the others are those
# that every release has in addition to its main suite.
suites_of() {
    local version=$1 release name
    release=$(os_release VERSION_CODENAME)
    case $version in
    *~bpo[0-9]*)
        name=${version##*~bpo}
        # Skip a backport for another release.
        [ "${name%%[^0-9]*}" != "$(os_release VERSION_ID | cut -d . -f 1)" ] || echo "$release-backports"
        ;;
    esac
    printf '%s\n' "$release-updates" "$release-security" "$release-backports" "$release-proposed-updates" "$release-proposed"
}

# os_release FIELD: the value of this field in /etc/os-release.
os_release() {
    # shellcheck disable=SC1091
    (. /etc/os-release && echo "${!1:-}")
}

# apt's current sources for this release, one "address component" per line. The same mirror has the release's other suites.
present_sources() {
    # shellcheck disable=SC2016
    apt-get indextargets --format '$(CREATED_BY) $(CODENAME) $(REPO_URI) $(COMPONENT)' |
        awk -v release="$(os_release VERSION_CODENAME)" '$1 == "Packages" && $2 == release { print $3, $4 }' | sort -u
}

present_mirror() { present_sources | awk '$2 == "main" { print $1; exit }'; }

# On Ubuntu, half of the required packages are in universe.
present_components() { present_sources | awk '$2 == "main" || $2 == "universe" { print $2 }' | sort -u | paste -sd ' '; }

# The keyring of the sources, from apt's source files; if they name none, the keyring of the distribution.
present_key() {
    local key
    key=$(grep -rhoiE '(signed-by=|^Signed-By: *)/[^] ,]+' /etc/apt/sources.list /etc/apt/sources.list.d 2> /dev/null |
        sed 's/^[^/]*//' | grep -E '(debian|ubuntu)-archive' | head -n 1) || true
    [ -n "$key" ] || for key in /usr/share/keyrings/debian-archive-keyring.gpg /usr/share/keyrings/ubuntu-archive-keyring.gpg; do
        [ ! -e "$key" ] || break
    done
    echo "$key"
}

# suite_carries MIRROR SUITE PACKAGE VERSION: whether the suite has this version of the package or a later one.
# Uses temporary lists and sources, so that a wrong guess changes nothing on this machine.
suite_carries() {
    local mirror=$1 suite=$2 package=$3 version=$4 folder found
    folder=$(mktemp -d)
    mkdir -p "$folder/lists/partial" "$folder/archives/partial"
    chmod -R a+rX "$folder"
    : > "$folder/status"
    echo "deb [signed-by=$(present_key)] $mirror $suite $(present_components)" > "$folder/sources.list"
    local private=(-o "Dir::Etc::SourceList=$folder/sources.list" -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$folder/lists"
        -o "Dir::State::Status=$folder/status" -o "Dir::Cache=$folder" -o APT::Sandbox::User=root)
    if apt-get -q "${private[@]}" -o APT::Update::Error-Mode=any -o Debug::NoLocking=1 update > "$folder/log" 2>&1; then
        found=$(apt-cache "${private[@]}" madison "$package" 2> /dev/null | awk -F'|' '{ gsub(/ /, "", $2); print $2 }' | head -n 1)
    fi
    rm -rf "$folder"
    [ -n "${found:-}" ] && dpkg --compare-versions "$found" ge "$version"
}

# find_suite PACKAGE...: prints the mirror and suite that must be added to apt's sources to make the packages installable.
#
# The problem: a package that was installed from a suite that is not in the sources (such as qemu-utils from backports) is newer
# than any version that apt knows. Other packages of the same source then cannot be installed, and apt reports held packages.
# The solution is to add the suite that it came from.
find_suite() {
    local mirror families package version suite tried=" "
    mirror=$(present_mirror)
    [ -n "$mirror" ] || return 1
    # Source packages of the required packages. One query for all, because each takes apt a second.
    families=$(apt-cache show --no-all-versions "$@" 2> /dev/null | sed -n 's/^Source: \([^ ]*\).*/\1/p' | sort -u)
    while read -r package version; do
        # Only packages that apt names in its error, or that have the same source as a required package.
        related "$package" "$families" || continue
        say "$package $version was installed from a suite that is not in apt's sources"
        for suite in $(suites_of "$version"); do
            case $tried in *" $suite "*) continue ;; esac
            tried="$tried$suite "
            if suite_carries "$mirror" "$suite" "$package" "$version"; then
                echo "$mirror $suite"
                return 0
            fi
        done
    done < <(installed_from_nowhere)
    return 1
}

# related PACKAGE FAMILIES: whether apt's error names the package, or it is built from one of these source packages.
related() {
    grep -qw -- "$1" <<< "$apt_says" || grep -qxF -- "$(dpkg-query -W -f '${source:Package}' "$1" 2> /dev/null)" <<< "$2"
}

install_packages() {
    command -v apt-get > /dev/null || die "this machine has no apt; install the equivalents of these Debian packages, then run the command again: $*"
    if [ "$(id -u)" != 0 ] && ! command -v sudo > /dev/null; then
        die "cannot install missing packages: not root, and sudo is not installed; as root, run: apt-get install --no-install-recommends $*"
    fi
    say "missing packages: $*"
    local with=() found mirror suite file backports
    backports=$(os_release VERSION_CODENAME)-backports
    # Update the lists first: old ones name versions that mirrors no longer have.
    say "updating apt's package lists"
    as_root apt-get -q -o DPkg::Lock::Timeout=300 update > /dev/null || say "cannot update all package lists; continuing with the existing ones"
    # Packages that an earlier run took from backports need their relatives from there too.
    if ! can_install "$@" && [ -e "/etc/apt/sources.list.d/$backports.sources" ]; then
        with=(-t "$backports")
    fi
    if ! can_install "${with[@]}" "$@"; then
        say "apt cannot install them from its current sources; searching for the missing suite"
        found=$(find_suite "$@") || die "apt cannot install the missing packages:
$(grep '^Remv ' <<< "$apt_says" || tail -n 20 <<< "$apt_says")
x: fix this by hand (apt-get install --no-install-recommends ${with[*]} $*), then run the command again"
        read -r mirror suite <<< "$found"
        file=/etc/apt/sources.list.d/$suite.sources
        say "adding suite $suite of $mirror to apt's sources ($file)"
        printf 'Types: deb\nURIs: %s\nSuites: %s\nComponents: %s\nSigned-By: %s\n' "$mirror" "$suite" "$(present_components)" "$(present_key)" |
            as_root tee "$file" > /dev/null
        as_root apt-get -q -o DPkg::Lock::Timeout=300 update > /dev/null
        with=(-t "$suite")
        can_install "${with[@]}" "$@" || die "apt cannot install the missing packages, even with suite $suite:
$(tail -n 20 <<< "$apt_says")"
    fi
    say "installing $(grep -c '^Inst ' <<< "$apt_says") packages"
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -q -y "${apt_install[@]}" "${with[@]}" install "$@" > /dev/null ||
        die "apt failed; see its output above and /var/log/apt/term.log"
    hash -r
}

# --- install what is missing

# The PATH of normal users often lacks the sbin directories.
PATH=$PATH:/usr/sbin:/sbin
[ ! -d "$HOME/.cargo/bin" ] || PATH=$PATH:$HOME/.cargo/bin

asked=${1:-}
mapfile -t missing < <(missing_packages)
# Without root, mmdebstrap works in a user namespace and needs newuidmap for it.
[ "$(id -u)" = 0 ] || present newuidmap || missing+=(uidmap)
if [ ${#missing[@]} -gt 0 ]; then
    install_packages "${missing[@]}"
    mapfile -t missing < <(missing_packages)
    [ ${#missing[@]} -eq 0 ] || die "these packages are installed, but their expected files or commands are missing: ${missing[*]}"
fi

command -v cargo > /dev/null || die "cargo is missing. Install Rust from https://rustup.rs, or on Debian 13 and Ubuntu:
    apt install rustup && rustup toolchain install
then run the command again."
if ! cargo --version > /dev/null 2>&1; then
    command -v rustup > /dev/null || die "cargo does not run: $(cargo --version 2>&1 | tail -n 1)"
    say "installing the Rust toolchain of rust-toolchain.toml"
    rustup toolchain install
fi

# Dependencies are built once per machine: a new checkout starts with a copy of those that `./x test` saved in the cache.
target=${CARGO_TARGET_DIR:-target}
kept=${BERTH_CACHE:-${HOME:-}/.cache/berth}/dependencies/target
if [ ! -e "$target" ] && [ -d "$kept" ]; then
    say "copying built dependencies from $kept"
    # Renamed only when the copy is complete. If another checkout replaces the cache meanwhile, the copy fails and
    # cargo builds them.
    rm -rf "$target.partial"
    if cp -a "$kept" "$target.partial" 2> /dev/null; then mv "$target.partial" "$target"; else rm -rf "$target.partial"; fi
fi

# The first build of xtask takes two minutes.
[ -x "$target/debug/xtask" ] || say "building xtask"
# The same selection as in xtask/src/build.rs, so that the programs and tests use the crates that are compiled here.
cargo build --quiet --no-default-features --features berth-hostd/sim --package berth-features --package xtask --bin xtask
exec "$target/debug/xtask" "$@"
