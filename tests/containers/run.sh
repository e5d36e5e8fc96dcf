#!/bin/sh
# The part of tools/checks/containers that runs in namespaces of its own: builds the images, then tests them.
set -eu

step() { printf '\n== %s (%s)\n' "$1" "$(date +%T)"; }

# What podman keeps while containers run goes with the namespace.
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
ip link set lo up
podman rm --all --force >/dev/null
podman volume prune --force >/dev/null

BASE_IMAGE="localhost/python:$(basename "$BASE" .tar)"
export BASE_IMAGE
if ! podman image exists "$BASE_IMAGE"; then
    step "import of the base image"
    podman import --quiet "$BASE" "$BASE_IMAGE"
fi
build_image="localhost/python:$(basename "$BUILDER" .tar)"
podman image exists "$build_image" || podman import --quiet "$BUILDER" "$build_image"
step "build"
build() {
    podman build --quiet --format docker --pull=never --network none --volume "$WHEELS:/wheels:ro" \
        --build-arg BASE_IMAGE="$BASE_IMAGE" --build-arg BUILD_IMAGE="$build_image" \
        --build-arg PIP_NO_INDEX=1 --build-arg PIP_FIND_LINKS=/wheels "$@" .
}
build --tag localhost/nats-streaming-server:default
build --target minimal --tag localhost/nats-streaming-server:minimal
build --target drop-in --tag localhost/nats-streaming-server:drop-in
podman image prune --force --filter until=168h >/dev/null # the others are the next build's cache
if [ -n "$KUBERNETES_PROGRAMS" ]; then
    printf 'FROM %s\nENTRYPOINT ["sleep", "infinity"]\n' "$BASE_IMAGE" |
        podman build --quiet --pull=never --network none --tag localhost/pause:check - >/dev/null
    # Pod networks and kubelets write there, whatever their folders are.
    mkdir -p /var/lib/cni /var/log/containers
    mount -t tmpfs tmpfs /var/lib/cni
    mount -t tmpfs tmpfs /var/log/containers
    # A kubelet sets these for the whole machine, unless it reads them.
    while read -r name value; do
        printf '%s\n' "$value" >"/run/$value"
        mount --bind "/run/$value" "/proc/sys/$name"
    done <<END
vm/overcommit_memory 1
vm/panic_on_oom 0
kernel/panic 10
kernel/panic_on_oops 1
kernel/keys/root_maxkeys 1000000
kernel/keys/root_maxbytes 25000000
END
fi
step "tests"
CHECKOUT_GID=$(stat -c %g deploy)
export CHECKOUT_GID
export GOGC=400 # podman and Kubernetes collect garbage less often
# tools/checks/docker runs the manual's rolling upgrade. `tools/soak --only podman` runs it here too.
# `tools/soak --only kubernetes` runs the life cycle of a Helm release, and `--only obstacles` the hindered restores.
# A test that waits for containers is not stuck: no stacks of its threads.
.venv/bin/python -m pytest -q -n 2 --dist loadfile --no-loadscope-reorder -p no:cacheprovider -o faulthandler_timeout=0 \
    --durations=0 --durations-min=1 tests/containers \
    -k "not rolling_upgrade_of_the_manual and not life_cycle_of_a_helm_release and not obstacles" "$@"
