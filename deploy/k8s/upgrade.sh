#!/bin/sh
# Runs a command that changes StatefulSets, such as `helm upgrade` or `kubectl apply`, and then replaces their pods
# without stopping a ready pod while another one is not ready. The leader or active FT server is replaced last.
# See docs/operate/kubernetes.md.
#
#     upgrade.sh NAMESPACE STATEFULSET... -- COMMAND...
#
# A cold start needs podManagementPolicy: Parallel. With it, a rolling update ignores the pods with lower ordinals
# (kubernetes#96218) and the disruption budget. This script sets the update strategy OnDelete, runs the command, and
# evicts the outdated pods instead, so the API server enforces the budget. It begins with a pod that is not ready, and
# finally restores your strategy. A single node does not need the script.
#
# - It uses the current kubectl context, and has no timeout. It needs permission to create pods/eviction, and pods/exec
#   to find the leader.
# - Helm returns before any pod is replaced, so its --wait and its automatic rollback do not cover the new pods.
# - It does not evict the pods below a partition, but one that is deleted while the script runs returns updated.
# - After an interruption, the strategy stays OnDelete until you run the script again.
# - With `true` as the command, it only replaces the outdated pods, and changes nothing that Argo CD or Flux manages.
set -euf

# These annotations exist while a rolling update is suspended, so that a later run can finish an interrupted one.
saved_strategy=stan/suspended-strategy
saved_declarations=stan/suspended-declarations

usage() {
    echo "usage: $0 NAMESPACE STATEFULSET... -- COMMAND..." >&2
    exit 2
}

fail() {
    echo "$1" >&2
    exit 1
}

kube() { kubectl --namespace "$namespace" "$@"; }

# Print a line, unless it repeats the previous one.
report() {
    [ "$1" = "${reported-}" ] || echo "$1"
    reported=$1
}

# Print the fields of StatefulSet $name that the JSONPath template $1 selects.
field() { kube get "statefulset/$name" --show-managed-fields --output="jsonpath=$1"; }

annotation() { field "{.metadata.annotations.$1}"; }

merge() { kube patch "statefulset/$name" --type=merge --patch="$1" >/dev/null; }

# Patch the strategy with $1, and set the two annotations to $2 and $3. All three are JSON.
set_strategy() {
    owners=$(field '{.metadata.managedFields}')
    merge "{\"spec\": {\"updateStrategy\": $1},
        \"metadata\": {\"annotations\": {\"$saved_strategy\": $2, \"$saved_declarations\": $3}}}"
    # A patch takes over the fields that it changes. Give them back, or the next server-side apply, as in Helm 4,
    # could neither change nor remove them.
    merge "{\"metadata\": {\"managedFields\": ${owners:-null}}}"
}

# A command that sets OnDelete does not change a suspended strategy, but it leaves a trace: the chart and `kubectl
# apply` write an annotation, a server-side apply becomes an owner of the type, and `kubectl patch` has it in its
# arguments. Set $declarations to the number of traces.
count_declarations() {
    traces=$(field '{.metadata.annotations} {.metadata.managedFields[?(@.operation=="Apply")]}')
    owns_type='"f:updateStrategy":\{("f:rollingUpdate":\{\},)?"f:type"'
    declarations=$(printf %s "$traces ${successful_command-}" | grep -Eo "OnDelete|$owns_type" | wc -l)
}

# Suspend the rolling update of $name, and save the operator's latest strategy. Their own OnDelete needs neither.
# Sets $strategy to the strategy that it found.
suspend_updates() {
    strategy=$(field '{.spec.updateStrategy}')
    count_declarations
    case "$strategy" in
    *OnDelete*)
        before=$(annotation "$saved_declarations")
        [ "$declarations" -le "${before:-$declarations}" ] || set_strategy '{}' null null
        ;;
    *)
        quoted=$(echo "$strategy" | sed 's/"/\\"/g')
        set_strategy '{"type": "OnDelete", "rollingUpdate": null}' "\"$quoted\"" "\"$((declarations))\""
        ;;
    esac
}

# Read the state of StatefulSet $name, once the controller has seen its latest change. Sets $replicas, $available and
# $updated, and $outdated to one line "POD READY" for each pod that must be replaced, from ordinal $partition on.
read_state() {
    while :; do
        # shellcheck disable=SC2016 # template variables
        state=$(kube get "statefulset/$name" --template='{{.metadata.generation}} {{.status.observedGeneration}}
            {{.status.updateRevision}} {{.spec.replicas}}
            {{or .status.availableReplicas 0}} {{or .status.updatedReplicas 0}}
            {{range $key, $value := .spec.selector.matchLabels}}{{$key}}={{$value}},{{end}}')
        # shellcheck disable=SC2086 # several words
        set -- $state
        [ "$1" != "$2" ] || break
        sleep "$poll_s"
    done
    replicas=$4 available=$5 updated=$6
    outdated=$(kube get pods --selector="${7}controller-revision-hash,controller-revision-hash!=$3" --template='
        {{- range .items}}{{if not .metadata.deletionTimestamp}}{{.metadata.name}} {{range .status.conditions}}
        {{- if eq .type "Ready"}}{{.status}}{{end}}{{end}}{{"\n"}}{{end}}{{end}}')
    outdated=$(echo "$outdated" | awk -v first="$partition" '{ n = split($1, part, "-") } n && part[n] >= first')
}

evict() {
    eviction="{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}"
    if reply=$(echo "$eviction" | kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - 2>&1); then
        report "Replacing $1"
        return
    fi
    case "$reply" in
    *TooManyRequests* | *NotFound*) report "Waiting until the disruption budget allows $1 to stop" ;;
    *) fail "$reply" ;;
    esac
}

# Succeed if pod $1 is the leader or the active FT server. The request is made inside the pod, because a network policy
# may protect the monitoring port. The image has no curl, and stan-admin could exceed a small memory limit.
is_serving() {
    if ! reply=$(kube exec "$1" --container=stan -- /opt/nats-streaming-server/bin/python -I -S -c '
import socket
connection = socket.create_connection(("127.0.0.1", 8222), timeout=5)
connection.sendall(b"GET /streaming/serverz HTTP/1.0\r\n\r\n")
print(connection.makefile().read())' 2>&1); then
        echo "Cannot tell whether $1 is the leader or the active server: $(echo "$reply" | tail -n 1)" >&2
    fi
    echo "$reply" | grep -Eq '"role": *"Leader"|"state": *"FT_ACTIVE"'
}

# Print the outdated pod to replace next. With the serving pod last, there is only one failover, to a replaced pod.
next_pod() {
    for pod in $(echo "$outdated" | awk '{ print $1 }' | sort -r); do
        is_serving "$pod" || break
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

# `kubectl rollout status` does not support OnDelete.
wait_for_pods() {
    until [ "$updated" -ge $((replicas - partition)) ] && [ "$available" -ge "$replicas" ]; do
        report "Waiting for $name: $available of $replicas pods are available"
        sleep "$poll_s"
        read_state
    done
    report "$name: $updated of $replicas pods are up to date"
}

# Exit unless the command "$@" is a first installation, which explains why StatefulSet $name is missing.
# A mistyped name must not let the command start an unguarded rolling update.
require_installation() {
    missing="StatefulSet \"$name\" not found in namespace \"$namespace\""
    case " $* " in
    *" --install "* | *" -i "* | *" install "*) ;;
    *) fail "$missing: check the names, or install it with helm upgrade --install" ;;
    esac
    installed=$(kube get statefulsets --output='jsonpath={range .items[*]}
        {.metadata.annotations.meta\.helm\.sh/release-name}/{.metadata.name}{end}')
    for entry in $installed; do
        release=${entry%/*}
        case " $* " in
        *" $release "*)
            [ "$release" = "$namespace" ] || fail "$missing: Helm release \"$release\" has \"${entry#*/}\""
            ;;
        esac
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

existing=""
for name in $names; do
    found=$(kube get "statefulset/$name" --ignore-not-found --output=name)
    if [ -n "$found" ]; then
        kube get "poddisruptionbudget/$name" >/dev/null
        existing="$existing $name"
    else
        require_installation "$@"
    fi
done

# Resuming the rolling update while outdated pods remain would let Kubernetes stop them unchecked.
trap 'echo "The upgrade is incomplete. To finish it and restore the update strategy, run this script again." >&2' EXIT
trap 'exit 1' HUP INT TERM
for name in $existing; do
    suspend_updates
done
status=0
"$@" || status=$?
[ "$status" != 0 ] || successful_command=$*
for name in $existing; do
    suspend_updates
    case "$strategy" in
    *OnDelete*) ;;
    *) echo "The command set RollingUpdate on $name, so Kubernetes may have stopped a pod on its own." >&2 ;;
    esac
done
[ "$status" = 0 ] || names=$existing
for name in $names; do
    suspend_updates
    saved=$(annotation "$saved_strategy")
    partition=$(echo "$saved" | sed -n 's/.*"partition":\([0-9]*\).*/\1/p')
    partition=${partition:-0}
    read_state
    [ "$status" = 0 ] || [ -z "$outdated" ] || exit "$status"
    replace_pods
    [ -z "$saved" ] || set_strategy "$saved" null null
    [ "$status" != 0 ] || wait_for_pods
done
trap - EXIT
exit "$status"
