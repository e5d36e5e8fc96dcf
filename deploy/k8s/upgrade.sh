#!/bin/sh
# Runs a command that changes StatefulSets, such as `helm upgrade` or `kubectl apply`, and then replaces their pods
# without stopping a ready pod while another one is not ready. The leader is replaced last. See docs/operate/kubernetes.md.
#
# With podManagementPolicy: Parallel, a rolling update ignores the pods with lower ordinals (kubernetes#96218) and the
# disruption budget. This script suspends it and evicts the pods instead, so the API server enforces the budget.
set -euf

usage() {
    echo "usage: $0 NAMESPACE STATEFULSET... -- COMMAND..." >&2
    exit 2
}

kube() { kubectl --namespace "$namespace" "$@"; }

# Print a line, unless it repeats the previous one.
report() {
    [ "$1" = "${reported-}" ] || echo "$1"
    reported=$1
}

set_strategy() {
    kube patch "statefulset/$name" --type=merge --patch="{\"spec\": {\"updateStrategy\": $1}}" >/dev/null
}

# Read the state of StatefulSet $name, once the controller has seen its latest change. Sets $replicas and $available,
# and $outdated to one line "POD READY" for each pod that must be replaced.
read_state() {
    while :; do
        # shellcheck disable=SC2016 # template variables
        state=$(kube get "statefulset/$name" --template='{{.metadata.generation}} {{.status.observedGeneration}}
            {{.status.updateRevision}} {{.spec.replicas}} {{or .status.availableReplicas 0}}
            {{range $key, $value := .spec.selector.matchLabels}}{{$key}}={{$value}},{{end}}')
        # shellcheck disable=SC2086 # several words
        set -- $state
        [ "$1" != "$2" ] || break
        sleep "$poll_s"
    done
    replicas=$4 available=$5
    outdated=$(kube get pods --selector="${6}controller-revision-hash,controller-revision-hash!=$3" --template='
        {{- range .items}}{{if not .metadata.deletionTimestamp}}{{.metadata.name}} {{range .status.conditions}}
        {{- if eq .type "Ready"}}{{.status}}{{end}}{{end}}{{"\n"}}{{end}}{{end}}')
}

evict() {
    eviction="{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}"
    if reply=$(echo "$eviction" | kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - 2>&1); then
        report "Replacing $1"
        return
    fi
    case "$reply" in
    *TooManyRequests* | *NotFound*) report "Waiting until the disruption budget allows $1 to stop" ;;
    *)
        echo "$reply" >&2
        exit 1
        ;;
    esac
}

# Succeed if pod $1 reports that it is the leader. The request is made inside the pod, because a network policy may
# protect the monitoring port. The image has no curl, and stan-admin could exceed a small memory limit.
is_leader() {
    if ! reply=$(kube exec "$1" --container=stan -- /opt/nats-streaming-server/bin/python -I -S -c '
import socket
connection = socket.create_connection(("127.0.0.1", 8222), timeout=5)
connection.sendall(b"GET /streaming/serverz HTTP/1.0\r\n\r\n")
print(connection.makefile().read())' 2>&1); then
        echo "Cannot tell whether $1 is the leader: $(echo "$reply" | tail -n 1)" >&2
    fi
    echo "$reply" | grep -q '"role": *"Leader"'
}

# Print the outdated pod to replace next. With the leader last, the leader changes only once, to a replaced pod.
next_pod() {
    for pod in $(echo "$outdated" | awk '{ print $1 }' | sort -r); do
        is_leader "$pod" || break
    done
    echo "$pod"
}

replace_pods() {
    while [ -n "$outdated" ]; do
        # A pod that is not ready goes first, because the change may be what repairs it.
        unready=$(echo "$outdated" | awk '$2 != "True" { print $1 }' | tail -n 1)
        if [ -n "$unready" ]; then
            evict "$unready"
        elif [ "$available" -ge "$replicas" ]; then # unlike the budget, this count respects minReadySeconds
            evict "$(next_pod)"
        else
            report "Waiting for $name: $available of $replicas pods are available"
        fi
        sleep "$poll_s"
        read_state
    done
}

[ $# -gt 0 ] || usage
namespace=$1 names="" poll_s=${UPGRADE_POLL_S:-2}
shift
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    names="$names $1"
    shift
done
if [ -z "$names" ] || [ $# -lt 2 ]; then usage; fi
shift

for name in $names; do
    kube get "statefulset/$name" "poddisruptionbudget/$name" >/dev/null
done

# Resuming the rolling update while outdated pods remain would let Kubernetes stop them unchecked.
trap 'echo "The upgrade is incomplete. Rolling updates stay suspended until you run this script again." >&2' EXIT
trap 'exit 1' HUP INT TERM
for name in $names; do
    set_strategy '{"type": "OnDelete", "rollingUpdate": null}'
done
status=0
"$@" || status=$?
for name in $names; do
    read_state
    [ "$status" = 0 ] || [ -z "$outdated" ] || exit "$status"
    replace_pods
    set_strategy '{"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}'
    [ "$status" != 0 ] || kube rollout status "statefulset/$name"
done
trap - EXIT
exit "$status"
