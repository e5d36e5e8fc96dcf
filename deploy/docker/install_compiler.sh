#!/bin/sh
# Installs what the Dockerfile's build stage lacks: a compiler for the C modules, and tools for the drop-in image.
set -eu

packages=""
command -v cc >/dev/null || packages="gcc libc6-dev"
[ -x /bin/busybox ] || packages="$packages busybox"
[ -x /bin/nc.traditional ] || packages="$packages netcat-traditional"
# The official Python images include the headers, whereas Debian's own Python has them in a separate package.
[ -f "$(python3 -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] || packages="$packages python3-dev"

# Without apt-get, the build continues, and install.py warns that the image has the Python inner loop.
if [ -n "$packages" ] && command -v apt-get >/dev/null; then
    apt-get -qq update
    # shellcheck disable=SC2086 # several words
    DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends $packages
fi
