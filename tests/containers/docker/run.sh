#!/bin/sh
# The part of tools/checks/docker that runs in private namespaces: starts the engine, then runs the tests.
set -eu

step() { printf '\n== %s (%s)\n' "$1" "$(date +%T)"; }

step "engine"
mount -t tmpfs tmpfs /run
ip link set lo up
# The engine configures its bridges through sysfs, which shows the network namespace of the process that mounted it.
mkdir /run/sys
mount -t sysfs sysfs /run/sys
mount --rbind /sys/fs/cgroup /run/sys/fs/cgroup
mount --rbind /run/sys /sys
# No name server is reachable from here. With one on loopback, Compose's attempt to pull the image fails at once.
echo 'nameserver 127.0.0.1' >/run/resolv.conf
[ ! -e /etc/resolv.conf ] || mount --bind /run/resolv.conf /etc/resolv.conf

export DOCKER_HOST=unix:///run/check/docker.sock DOCKER_CONFIG=/run/check/client
mkdir -p "$DOCKER_CONFIG/cli-plugins"
ln -s "$(command -v docker-compose)" "$(command -v docker-buildx)" "$DOCKER_CONFIG/cli-plugins"
echo '{"features": {"containerd-snapshotter": true}}' >/run/check/daemon.json
dockerd --config-file /run/check/daemon.json --host "$DOCKER_HOST" --data-root /run/check/data \
    --cgroup-parent /docker_check >/run/check/log 2>&1 &
trap '[ $? = 0 ] || tail -n 20 /run/check/log' EXIT
until docker info >/dev/null 2>&1; do
    kill -0 $!
    sleep 0.2
done
docker info --format 'Docker Engine {{.ServerVersion}} {{.DriverStatus}}' | grep io.containerd.snapshotter
docker compose version

# This image takes the name of the Dockerfile's default base, so that the documented commands work offline, unchanged.
step "base image"
BASE_IMAGE=$(sed -n 's/^ARG BASE_IMAGE=//p' Dockerfile)
cp -- "$BUILDER" /run/check/base.tar
# `--append` would use the base's format, which limits a file's name to 100 bytes.
tar --create --format=pax --file /run/check/wheels.tar --directory "$WHEELS/.." wheels
tar --concatenate --file /run/check/base.tar /run/check/wheels.tar
gzip --fast /run/check/base.tar # faster than the engine's own compression
docker import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels' \
    /run/check/base.tar.gz "$BASE_IMAGE"
rm /run/check/base.tar.gz /run/check/wheels.tar

step "tests"
CHECKOUT_GID=$(stat -c %g deploy)
export CHECKOUT_GID
export BASE_IMAGE CONTAINER_ENGINE=docker STREAMING_IMAGE=localhost/nats-streaming-server:check
docker build --quiet --tag "$STREAMING_IMAGE" .
# podman runs the tests of Prometheus and of node faults. `tools/soak --only docker` runs the latter here too.
.venv/bin/python -m pytest -q -p no:cacheprovider -o faulthandler_timeout=0 --durations=0 --durations-min=1 \
    tests/containers/docker tests/containers/test_cluster.py -k "not prometheus and not node_faults" "$@"
