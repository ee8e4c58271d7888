#!/bin/sh
# Installs the files beside this script into /etc/meridian. Run it as root, after the package is installed.
# It replaces no secret and no file that was edited on this machine, and restarts nothing.
set -eu
cd "$(dirname "$0")"
into=/etc/meridian
# The directory of the backups, unless they go to S3.
backups=

fail() {
    echo "install: $1" >&2
    exit 1
}
differs() {
    [ -e "$1" ] && [ -e "$into/$1" ] && ! cmp -s "$1" "$into/$1"
}

# Whether a file is as this script or the package has left it.
is_unedited() {
    grep -qsxF "$(cd "$into" && sha256sum "$1")" "$into/.installed" || cmp -s "$into/$1" "/usr/share/meridian/$1"
}

[ "$(id -u)" = 0 ] || fail "it needs root"
getent group meridian >/dev/null || fail "there is no group meridian: install the package first"
for file in data.key backup.key cluster-secret password node.key ca.crt node.crt node.toml; do
    [ -s "$file" ] || fail "$PWD/$file is missing or empty: copy the folder again"
done
for file in data.key backup.key cluster-secret password node.key ca.crt; do
    ! differs "$file" || fail "$into/$file differs from $PWD/$file, so nothing was changed. Keep the machine's file: the node may need it to read its data. If this folder is for this machine, copy that file into the folder of \`meridian setup\`"
done
for file in node.toml environment clients.key; do
    ! differs "$file" || is_unedited "$file" || fail "$into/$file was edited on this machine, so nothing was changed. Make the same edit in the folder of \`meridian setup\`, then move this machine's file away"
done
if [ -e /var/lib/meridian/identity ] && [ ! -e "$into/data.key" ]; then
    fail "/var/lib/meridian has the data of a node that \`meridian setup\` has not made, so nothing was changed"
fi

install -d -g meridian -m 750 "$into"
# node.toml comes last, because it names the others.
for file in data.key backup.key cluster-secret password environment ca.crt node.key node.crt clients.key clients.crt node.toml; do
    [ -e "$file" ] || continue
    case $file in node.toml | environment | clients.key)
        if [ "$file" != clients.key ] && differs "$file" && [ -e /var/lib/meridian/identity ]; then
            echo "install: $into/$file has changed, which takes effect at the next restart"
        fi
        (umask 077 && sha256sum "$file" >>"$into/.installed")
        ;;
    esac
    install -g meridian -m 640 "$file" "$into/$file.new"
    sync "$into/$file.new"
    mv "$into/$file.new" "$into/$file"
done
sync "$into/.installed" "$into"

if [ -n "$backups" ]; then
    drop_in=/etc/systemd/system/meridian.service.d/backups.conf
    mkdir -p "$(dirname "$drop_in")"
    # The schedule may still use an earlier directory.
    grep -qsxF "ReadWritePaths=-$backups" "$drop_in" || printf '[Service]\nReadWritePaths=-%s\n' "$backups" >>"$drop_in"
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
    [ -d "$backups" ] || echo "install: warning: mount $backups, writable by the user meridian, before the node starts" >&2
fi
