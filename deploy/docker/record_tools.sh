#!/bin/sh
# Collects the notices and package records of the programs that the drop-in image copies from the build stage.
#
# usage: sh record_tools.sh DIRECTORY     the image then copies DIRECTORY to its root
#
# Scanners read dpkg's status.d, but dpkg does not, so an image that is built on this one can still install the packages.
set -eu

records="$1/var/lib/dpkg/status.d"
components=/opt/nats-streaming-server/COMPONENTS
mkdir -p "$records" "$1${components%/*}"
cp "$components" "$1$components"

# record DIRECTORY PACKAGE LICENCE
record() {
    notices="/usr/share/doc/$2/copyright"
    if [ ! -f "$notices" ] || ! dpkg-query --status "$2" >/dev/null; then
        echo "WARNING: BUILD_IMAGE lacks the Debian package $2 or $notices, so the image does not list it" >&2
        return
    fi
    dpkg-query --status "$2" >"$records/$2"
    install -D -m 644 "$notices" "$1$notices"
    dpkg-query --show --showformat "
\${Package} \${Version}: $3
    source: https://snapshot.debian.org/package/\${source:Package}/\${source:Version}/
    text: $notices
" "$2" >>"$1$components"
}

record "$1" busybox GPL-2.0-only
record "$1" netcat-traditional "netcat's own permissive licence"
