#!/bin/sh
# Installs the files beside this script into /etc/meridian, if they start this node and open its data. Run it as root, after
# the package is installed. It restarts nothing. It deletes the copied folder, which has secrets.
set -eu
cd "$(dirname "$0")"
into=/etc/meridian
# The directory of the backups, unless they go to S3.
backups=
# The program that has written this script, for a machine that has it outside the PATH.
program=
# node.toml comes last, because it names the others.
files="data.key backup.key cluster-secret password environment ca.crt node.key node.crt clients.key clients.crt node.toml"
staged=$into.new

fail() {
    echo "install: $1" >&2
    exit 1
}
clean_up() {
    rm -rf "$staged"
    # The original lies beside setup.toml.
    if [ ! -e ../setup.toml ] && [ "$(pwd -P)" != "$into" ]; then
        for file in $files haproxy.cfg install .installed node.toml.previous backup.key.* data.key.*; do rm -f "$file"; done
        rmdir --ignore-fail-on-non-empty "$PWD"
    fi
}

# The data directory that a node.toml names.
data_of() {
    sed -n "s/^[[:space:]]*data[[:space:]]*=[[:space:]]*[\"']\([^\"']*\).*/\1/p" "$1"
}
# Keeps an installed key file if the new one lacks one of its keys.
keep_keys() {
    if [ ! -e "$staged/$1" ] || grep -qvxFf "$staged/$1" "$into/$1"; then
        kept=$into/$1.$(date +%Y%m%dT%H%M%S)
        cp -p "$into/$1" "$kept"
        echo "install: $2 may need the replaced key, so it is now $kept"
    fi
}
is_active() {
    systemctl is-active --quiet meridian 2>/dev/null
}
trap clean_up EXIT

# The check runs as the node will.
set -- env -i "PATH=$PATH" HOME=/var/lib/meridian
if [ "$(id -u)" = 0 ]; then set -- setpriv --reuid meridian --regid meridian --init-groups "$@"; else fail "it needs root"; fi
getent passwd meridian >/dev/null || fail "there is no user meridian: install the package first"
[ -s node.toml ] || fail "$PWD/node.toml is missing or empty: copy the folder again"

rm -rf "$staged"
install -d -g meridian -m 750 "$into" "$staged"
cp -pR "$into/." "$staged"
for file in $files; do
    [ ! -e "$file" ] || install -g meridian -m 640 "$file" "$staged/$file"
done
# With a key command, the key must not stay on this disk.
! grep -q '^[[:space:]]*key_file[[:space:]]*=[[:space:]]*""' node.toml || rm -f "$staged/data.key"
data=$(data_of node.toml)
if [ -e "$into/node.toml" ] && [ ! -e "$data/identity" ] && [ -e "$(data_of "$into/node.toml")/identity" ]; then
    fail "nothing was changed, because the node's data is in $(data_of "$into/node.toml"), and the new node.toml names $data"
fi
# Absolute paths must lead to the staged files too.
sed "s#$into/#$staged/#g" node.toml | install -g meridian -m 640 /dev/stdin "$staged/trial.toml"
# shellcheck disable=SC2016
(cd "$staged" && "$@" sh -ac '[ ! -e environment ] || . ./environment; exec "$0" config print --config trial.toml --check-node' \
    "$(command -v meridian || echo "$program")" >/dev/null) ||
    fail "nothing was changed, because these files would not run this node. \`meridian setup --help\` tells how to replace a lost folder"

[ ! -e "$into/backup.key" ] || keep_keys backup.key "older backups"
# The disk with the data may just not be mounted.
[ ! -e "$into/data.key" ] || [ -e "$data/identity" ] || keep_keys data.key "data that is not in $data"
for file in $files; do
    if [ ! -e "$staged/$file" ]; then
        rm -f "$into/$file"
        continue
    fi
    if [ -e "$into/$file" ] && ! cmp -s "$into/$file" "$staged/$file"; then
        case $file in node.toml | environment | password | cluster-secret)
            ! is_active || echo "install: $into/$file has changed, which takes effect at the next restart"
            [ "$file" != node.toml ] || cp -p "$into/node.toml" "$into/node.toml.previous"
            ;;
        esac
    fi
    sync "$staged/$file"
    mv "$staged/$file" "$into/$file"
done
sync "$into"

if [ -n "$backups" ]; then
    drop_in=/etc/systemd/system/meridian.service.d/backups.conf
    mkdir -p "$(dirname "$drop_in")"
    # The schedule may still use an earlier directory.
    grep -qsxF "ReadWritePaths=-$backups" "$drop_in" || printf '[Service]\nReadWritePaths=-%s\n' "$backups" >>"$drop_in"
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
    [ -d "$backups" ] || echo "install: warning: mount $backups, writable by the user meridian, before the node starts" >&2
fi
# The next machine's check must meet the new certificates.
if is_active; then systemctl reload meridian; fi
