#!/bin/sh
# Replaces the data of all servers of a StatefulSet with one backup, or lists the backups.
# It restores a standalone server, a cluster or one cluster group with a file store, whether Helm or kustomize has
# installed it. See docs/operate/kubernetes.md.
#
#     restore.sh [OPTION...] NAMESPACE STATEFULSET [FILE]
#     restore.sh --cancel NAMESPACE STATEFULSET
#
#     --yes          Do not ask. This is required without a terminal.
#     --allow-empty  Accept a backup without messages.
#     --allow-incomplete
#                    Accept a backup that `stan-admin backup` has marked as possibly incomplete.
#     --claim=NAME   The claim with the backups. The default is the CronJob's, or else stan-backups.
#     --image=IMAGE  The image with stan-admin. The default is the CronJob's, or else the servers'.
#     --cancel       Put back the replicas and the CronJob's state after an interrupted restore. This deletes no data,
#                    and is refused if the restore has deleted any.
#
# The script first verifies the backup, and stops at a damaged file, a wrong key, an empty or possibly incomplete backup, or
# that of another cluster. Once you have confirmed, it suspends the CronJob, deletes the Jobs that mount the servers' claims, and
# replaces the claims with new ones of the same size and class. A claim in the chart's
# store.volume.persistentVolumeClaim stays, and only its store and Raft log are deleted.
# The backup is restored into the first server's claim. The other servers start empty, and copy its data.
#
# Every step can be repeated, so a later run finishes an interrupted one. It restores the file from the beginning, and
# puts back the number of replicas and the CronJob's state. If the servers have started in the meantime, --yes does not
# suffice to delete their data. Repeating a finished restore changes nothing. In both cases, the script prints the
# command that overrides this. It has no timeout, but while it waits for a Job, it prints the Job's warning events.
set -euf

# These annotations of the StatefulSet exist while a restore is unfinished. The first three hold what it must put back.
saved_replicas=stan/restore-replicas
saved_schedules=stan/restore-schedules
saved_claims=stan/restore-claims
# The UIDs of the claims before the first run. The restore can be cancelled while all of them exist. The annotation is
# removed before data is deleted from a claim that stays.
intact_claims=stan/restore-intact-claims
# The StatefulSet's UID and generation when its servers were stopped. Starting them changes the generation.
# The new claims have this annotation too, so a claim on which it is still current has never been served.
stopped_at=stan/restore-stopped-at
# This annotation of the first claim names the backup that has been restored into it completely.
restored=stan/restored

manager=stan-restore
pod_spec=.spec.template.spec
server="$pod_spec.containers[?(@.name==\"stan\")]"

usage() {
    echo "usage: $0 [--yes] [--allow-empty] [--allow-incomplete] [--claim=BACKUP_CLAIM] [--image=IMAGE]" \
        "NAMESPACE STATEFULSET [FILE]" >&2
    echo "       $0 --cancel NAMESPACE STATEFULSET" >&2
    echo "Without FILE, this lists the backups." >&2
    exit 2
}

fail() {
    echo "$*" >&2
    exit 1
}

kube() { kubectl --namespace "$namespace" "$@"; }

# Print each line of $1 that has not been reported since $reported was cleared.
report() {
    while IFS= read -r line; do
        case "$reported" in *"<$line>"*) continue ;; esac
        [ -z "$line" ] || printf '%s\n' "$line"
        reported="$reported<$line>"
    done <<END
$1
END
}

# Print the fields of object $1 that the JSONPath template $2 selects, or nothing if there is no such object.
field_of() { kube get "$1" --ignore-not-found --show-managed-fields --output="jsonpath=$2"; }

field() { field_of "statefulset/$name" "$1"; }

annotation() { field "{.metadata.annotations.$1}"; }

merge() { kube patch "$1" --field-manager="$manager" --type=merge --patch="$2" >/dev/null; }

# Print the manifest on standard input after applying patch $1. The API server is not involved.
patched() { kube patch --local --filename=- --output=json --patch="$1"; }

# Print the fields of $job that the JSONPath template $1 selects.
job_field() { printf %s "$job" | kube patch --local --filename=- --output="jsonpath=$1" --patch='{}'; }

# Print the value of the keys $1 in the streaming section of the servers' configuration. The last one counts.
setting() {
    echo "$configuration" | awk -v keys="^($1):?\$" '
        $1 == "streaming" { is_inside = 1 }
        is_inside && tolower($1) ~ keys {
            split($0, quoted, "\"")
            value = $2 ~ /^"/ ? quoted[2] : $2
        }
        END { print value }'
}

# Set $directory to the store's path, and $log_path to the Raft log's, which is empty for a standalone server.
read_configuration() {
    config_map=$(field "{$pod_spec.volumes[?(@.name==\"config\")].configMap.name}")
    [ -n "$config_map" ] || fail "Namespace \"$namespace\" has no StatefulSet \"$name\" of the chart or the manifests"
    configuration=$(kube get "configmap/$config_map" --output='jsonpath={.data.stan\.conf}')

    store=$(setting 'store|st|store_type|storetype' | awk '{ print tolower($0) }')
    [ "$store" = file ] || fail "Cannot restore $name: its store is \"$store\", and only a file store is supported"
    [ -z "$(setting 'ft_group|ft_group_name')" ] || fail "Cannot restore $name: FT groups are not supported"

    arguments=$(field "{$server.command[*]} {$server.args[*]}")
    if echo "$arguments" | grep -Eq -- ' --?(st|store|dir|ft_group|clustered|cluster_(node_id|log_path))([ =]|$)'; then
        fail "Cannot restore $name: its arguments override the store's settings in stan.conf:$arguments"
    fi

    directory=$(setting 'dir|datastore')
    log_path=$(setting log_path)
    # shellcheck disable=SC2016 # a variable of the configuration
    if [ -n "$(setting cluster)" ] && [ "$(setting node_id) ${log_path:+set}" != '$POD_NAME set' ]; then
        fail "Cannot restore $name: the cluster section of stan.conf must have log_path and node_id: \$POD_NAME"
    fi
}

# Print the name of the servers' volume that contains path $1.
volume_of() {
    mounts=$(field "{range $server.volumeMounts[*]}{.mountPath} {.name}{\"\n\"}{end}")
    echo "$mounts" | sort | awk -v path="$1/" '{ sub("/$", "", $1) } index(path, $1 "/") == 1 { volume = $2 }
        END { print volume }'
}

# Set $first_claim to the first server's claim, and $claims to a regular expression for those of all servers.
# $template selects the claim template, and $existing_claim is set if there is none.
read_volume() {
    volume=$(volume_of "$directory")
    log_volume=$(volume_of "${log_path:-$directory}")
    [ "$volume" = "$log_volume" ] || fail "Cannot restore $name: $directory and $log_path are on different volumes"

    template=".spec.volumeClaimTemplates[?(@.metadata.name==\"$volume\")]"
    has_template=$(field "{$template.metadata.name}")
    first_ordinal=$(field '{.spec.ordinals.start}')
    [ "${first_ordinal:-0}" = 0 ] || fail "Cannot restore $name: its ordinals start at $first_ordinal instead of 0"
    if [ -n "$has_template" ]; then
        existing_claim=""
        first_claim=$volume-$name-0
        # A longer number is no ordinal. It may be the date in the name of an operator's copy.
        claims="$volume-$name-[1-9]?[0-9]"
    else
        existing_claim=$(field "{$pod_spec.volumes[?(@.name==\"$volume\")].persistentVolumeClaim.claimName}")
        [ -n "$existing_claim" ] || fail "Cannot restore $name: \"$directory\" is not on a volume claim"
        kube get "pvc/$existing_claim" >/dev/null
        first_claim=$existing_claim
        claims=$existing_claim
    fi
}

# Print the names of the objects of kind $1 that mount a claim of the servers. $2 is the path of their pod spec.
users_of_claims() {
    users=$(kube get "$1" --output="jsonpath={range .items[*]}
        {.metadata.name} {$2.volumes[*].persistentVolumeClaim.claimName}{end}")
    echo "$users" | awk -v claims="^$claims\$" '{ for (i = 2; i <= NF; i++) if ($i ~ claims) { print $1; next } }'
}

# Set $schedules to a word "CRONJOB/SUSPEND" for each CronJob that mounts the servers' data, and $job to the manifest
# of a Job without a command. It has the servers' key and permissions, and the backup CronJob's metadata, image and
# volume.
read_jobs() {
    job=$(field "
apiVersion: batch/v1
kind: Job
metadata:
  labels:
    app.kubernetes.io/name: $name-backup
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: $name-backup
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      serviceAccountName: '{$pod_spec.serviceAccountName}'
      priorityClassName: '{$pod_spec.priorityClassName}'
      imagePullSecrets: {$pod_spec.imagePullSecrets}
      securityContext: {$pod_spec.securityContext}
      nodeSelector: {$pod_spec.nodeSelector}
      tolerations: {$pod_spec.tolerations}
      affinity:
        nodeAffinity: {$pod_spec.affinity.nodeAffinity}
      containers:
        - name: stan-admin
          imagePullPolicy: {$server.imagePullPolicy}
          env: {$server.env}
          envFrom: {$server.envFrom}
          securityContext: {$server.securityContext}")
    own_image=$(field "{$server.image}")
    resources=$(field "{$server.resources}")
    backup_volume='{"name": "backups", "persistentVolumeClaim": {"claimName": "stan-backups"}}'
    backup_mount='{"name": "backups", "mountPath": "/backups"}'
    folder=/backups

    schedules=""
    scheduled=.spec.jobTemplate$pod_spec
    admin="$scheduled.containers[?(@.name==\"stan-admin\")]"
    cron_jobs=$(users_of_claims cronjobs "$scheduled")
    for cron_job in $cron_jobs; do
        schedules="$schedules $(field_of "cronjob/$cron_job" '{.metadata.name}/{.spec.suspend}')"
        mount=$(field_of "cronjob/$cron_job" "{$admin.volumeMounts[?(@.name==\"backups\")]}")
        [ -n "$mount" ] || continue
        backup_mount=$mount
        backup_volume=$(field_of "cronjob/$cron_job" "{$scheduled.volumes[?(@.name==\"backups\")]}")
        folder=$(field_of "cronjob/$cron_job" "{$admin.workingDir}")
        own_image=$(field_of "cronjob/$cron_job" "{$admin.image}")
        resources=$(field_of "cronjob/$cron_job" "{$admin.resources}")
        copy_metadata "$cron_job"
    done
    change_pod "volumes: [$backup_volume], containers: [{name: stan-admin, image: '$own_image',
        resources: $resources, workingDir: '$folder', volumeMounts: [$backup_mount]}]"

    # The chart stores backup.restoreJob.merge here, and commonLabels if there is no CronJob.
    changes=$(annotation stan/restore-job)
    [ -z "$changes" ] || job=$(printf %s "$job" | patched "$changes")
    [ -z "$image" ] || change_pod "containers: [{name: stan-admin, image: '$image'}]"
    [ -z "$backup_claim" ] ||
        change_pod "volumes: [{name: backups, \$retainKeys: [name, persistentVolumeClaim],
            persistentVolumeClaim: {claimName: '$backup_claim'}}]"

    if echo "$job" | grep -Eq "\"claimName\": \"$claims\""; then
        fail "Cannot restore $name: the backups are on a claim of the servers, whose data the restore deletes"
    fi
}

# Give $job the labels and annotations that CronJob $1 gives its Jobs and their pods.
copy_metadata() {
    metadata=$(field_of "cronjob/$1" "
metadata:
  labels: {.spec.jobTemplate.metadata.labels}
  annotations: {.spec.jobTemplate.metadata.annotations}
spec:
  template:
    metadata:
      labels: {.spec.jobTemplate.spec.template.metadata.labels}
      annotations: {.spec.jobTemplate.spec.template.metadata.annotations}")
    # In a patch, a key without a value would remove the Job's own labels.
    metadata=$(printf '%s\n' "$metadata" | sed 's/: $/: {}/')
    job=$(printf %s "$job" | patched "$metadata")
}

# A pod whose claim does not exist would stay pending.
require_backup_claim() {
    claim=$(job_field "{$pod_spec.volumes[?(@.name==\"backups\")].persistentVolumeClaim.claimName}")
    [ -n "$claim" ] || return 0
    found=$(field_of "pvc/$claim" '{.metadata.name}')
    [ -n "$found" ] || fail "Namespace \"$namespace\" has no claim \"$claim\": pass --claim=NAME for the backups' claim"
}

# Merge the YAML fields $1 into the pod spec of $job. A patch that begins with a brace would have to be JSON.
change_pod() { job=$(printf %s "$job" | patched "spec: {template: {spec: {$1}}}"); }

# Print the warning events of the current Job and its pod. The UIDs exclude those of an earlier Job of that name.
job_warnings() {
    job_uid=$(field_of "job/$job_name" '{.metadata.uid}')
    pod_uids=$(kube get pods --selector="job-name=$job_name" --output='jsonpath={.items[*].metadata.uid}')
    for uid in $job_uid $pod_uids; do
        kube get events --field-selector="type=Warning,involvedObject.uid=$uid" \
            --output='jsonpath={range .items[*]}Warning: {.reason}: {.message}{"\n"}{end}'
    done
}

# Run $job with the command $1, a YAML list. Set $log to its output, and $outcome to Complete or Failed.
run_job() {
    change_pod "containers: [{name: stan-admin, command: $1, args: null}]"
    kube delete "job/$job_name" --ignore-not-found --cascade=foreground >/dev/null
    printf %s "$job" | patched "metadata: {name: $job_name}" | kube create --filename=- >/dev/null
    reported=""
    while :; do
        conditions=$(kube get "job/$job_name" --output='jsonpath={.status.conditions[?(@.status=="True")].type}')
        outcome=$(echo "$conditions" | grep -Eo 'Complete|Failed') && break
        report "Waiting for job/$job_name"
        sleep "$poll_s"
        # The restore does not depend on the permission to list events.
        report "$(job_warnings 2>&1)"
    done
    log=$(kube logs "job/$job_name" --container=stan-admin)
    kube delete "job/$job_name" --cascade=foreground >/dev/null
}

# Run $job with the command $1, and print its output. If it fails, exit with the message $2.
require_job() {
    run_job "$1"
    [ -z "$log" ] || printf '%s\n' "$log"
    [ "$outcome" = Complete ] || fail "$2"
}

verify() {
    echo "Verifying $file"
    options=", --fail-if-empty"
    [ -z "$allows_empty" ] || options=""
    run_job "[stan-admin, verify, './$file'$options]"
    [ -z "$log" ] || printf '%s\n' "$log"
    case "$outcome $log" in
    Complete*) ;;
    *"is intact, but may be incomplete"*)
        [ -n "$allows_incomplete" ] || fail "$file may be incomplete, so nothing was changed. It needs --allow-incomplete."
        ;;
    *) fail "$file was not accepted, so nothing was changed. An intact backup without messages needs --allow-empty." ;;
    esac

    # The servers would refuse another cluster's data only after their own is gone.
    cluster_id=$(setting 'id|cid|cluster_id')
    found=$(echo "$log" | awk '$1 == "cluster" { print $NF }')
    case "$cluster_id" in
    "$found" | \$*) ;;
    *) fail "$file is a backup of cluster \"$found\", but $name has the cluster ID \"$cluster_id\"" ;;
    esac
    # Cluster groups have the same cluster ID, and may share the claim of the backups.
    node=$(echo "$log" | awk '$1 == "node" { print $NF }')
    if [ -n "$(setting group)" ] && [ "${node%-*}" != "$name" ]; then
        fail "$file is a backup of node \"$node\", which is not in the cluster group of $name"
    fi
}

# Set $sizes to a word "CLAIM/SIZE/CLASS" for each claim that the restore creates. A claim keeps its class and its
# size, unless the template has a larger one. The sizes that an unfinished restore has saved count too.
plan_claims() {
    sizes=""
    [ -z "$existing_claim" ] || return 0
    spec='{.spec.resources.requests.storage}/{.spec.storageClassName}'
    default=$(field "{$template.spec.resources.requests.storage}/{$template.spec.storageClassName}")
    saved=$(annotation "$saved_claims")
    live=$(kube get pvc --output="jsonpath={range .items[*]}{.metadata.name}/$spec {end}")
    # shellcheck disable=SC2086 # several words
    sizes=$(printf '%s\n' $saved $live | awk -F / -v prefix="$volume-$name-" -v replicas="$replicas" -v new="$default" '
        # BusyBox may be built without the operator ^.
        function scaled(number, base, exponent) {
            while (exponent-- > 0) number *= base
            return number + 0
        }
        function bytes(size, unit) {
            unit = size
            sub(/^[0-9.e]+/, "", unit)
            if (unit == "m") return size / 1000
            if (unit ~ /i/) return scaled(size, 1024, index("KMGTPE", substr(unit, 1, 1)))
            return unit == "" ? size + 0 : scaled(size, 1000, index("kMGTPE", unit))
        }
        !($1 in size) || bytes($2) > bytes(size[$1]) { size[$1] = $2; class[$1] = $3 }
        END {
            split(new, template, "/")
            # If the servers were scaled to zero beforehand, only their claims tell how many there are.
            for (n = 0; n == 0 || n < replicas || (replicas == 0 && (prefix n) in size); n++) {
                claim = prefix n
                if (bytes(size[claim]) < bytes(template[1])) size[claim] = template[1]
                if (class[claim] == "") class[claim] = template[2]
                printf "%s/%s/%s ", claim, size[claim], class[claim]
            }
        }')
}

# Print the servers' claims, except those that this restore has created and no server has used.
old_claims() {
    all=$(kube get pvc --output="jsonpath={range .items[*]}
        {.metadata.name} {.metadata.annotations.$stopped_at}{end}")
    now=$(generation)
    echo "$all" | awk -v claims="^$claims\$" -v now="$now" '$1 ~ claims && $2 != now { printf "%s ", $1 }'
}

# Print the UIDs of the servers' claims, except those that are being deleted.
claim_uids() {
    all=$(kube get pvc --output="jsonpath={range .items[*]}
        {.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp}{end}")
    echo "$all" | awk -v claims="^$claims\$" '$1 ~ claims && NF == 2 { printf "%s ", $2 }'
}

generation() { field '{.metadata.uid}.{.metadata.generation}'; }

confirm() {
    old=$(old_claims)
    echo "This stops $name, deletes ALL DATA on its claims, restores $file, and starts $replicas server(s)."
    echo "Claims with data: ${old:-none}"
    [ -z "$sizes" ] || echo "New claims (name/size/class): $sizes"

    stopped=$(annotation "$stopped_at")
    now=$(generation)
    if [ -n "$stopped" ] && [ "$stopped" != "$now" ]; then
        # A --yes in a repeated command was given before these messages existed.
        echo "The servers may have run since the restore was interrupted. Their new messages would be deleted too."
        [ -t 0 ] || fail "Nothing was changed. To confirm this, use a terminal, or first run:" \
            "kubectl -n $namespace annotate statefulset/$name $stopped_at-"
    elif [ -n "$is_confirmed" ]; then
        return
    fi
    [ -t 0 ] || fail "stdin is not a terminal: pass --yes to delete the data of $name"
    printf 'Type yes to continue: '
    read -r answer || answer=""
    [ "$answer" = yes ] || fail "Nothing was changed."
}

# Stop the servers and save the plan in one request. The generation is predicted, and only a change of spec raises it.
stop_servers() {
    state=$(field '{.metadata.uid} {.metadata.generation} {.spec.replicas}')
    stopped=$(echo "$state" | awk '{ print $1 "." ($2 + ($3 > 0)) }')
    if [ -n "$unfinished" ]; then
        intact=$(annotation "$intact_claims")
    else
        intact=$(claim_uids)
    fi
    merge "statefulset/$name" "{\"spec\": {\"replicas\": 0}, \"metadata\": {\"annotations\": {
        \"$saved_replicas\": \"$replicas\", \"$saved_schedules\": \"$schedules\",
        \"$saved_claims\": \"$sizes\", \"$intact_claims\": \"$intact\", \"$stopped_at\": \"$stopped\"}}}"
    for schedule in $schedules; do
        set_suspend "${schedule%/*}" true
    done

    # Even a finished pod blocks the deletion of its claim, and a running backup could prune the file.
    reported="" deleted_jobs=""
    while :; do
        require_stopped
        jobs=$(users_of_claims jobs "$pod_spec")
        if [ -n "$jobs" ] && [ "$jobs" != "$deleted_jobs" ]; then
            # kubectl would wait silently for a pod on a dead machine.
            # shellcheck disable=SC2086 # several words
            kube delete job $jobs --ignore-not-found --cascade=foreground --wait=false
        fi
        deleted_jobs=$jobs
        pods=$(users_of_claims pods .spec)
        [ -n "$jobs$pods" ] || break
        # shellcheck disable=SC2086 # several words
        report "Waiting until these are deleted:$(printf ' %s' $jobs $pods)"
        for pod in $pods; do
            report_if_overdue "$pod"
        done
        sleep "$poll_s"
    done
}

# Kubernetes keeps a pod until its machine confirms that it has stopped. Only the operator knows if a machine is dead.
report_if_overdue() {
    # The deletion timestamp is the end of the grace period.
    state=$(field_of "pod/$1" '{.spec.nodeName} {.metadata.deletionTimestamp}')
    machine=$(echo "$state" | awk -v now="$(date -u +%Y-%m-%dT%H:%M:%SZ)" 'NF == 2 && $2 < now { print $1 }')
    [ -n "$machine" ] || return 0
    report "Pod $1 has not stopped within its grace period, so its machine $machine may be dead.
Force the deletion of $1 only if $machine is powered off: a pod that still runs could serve or write the old data.
kubectl -n $namespace delete pod $1 --force --grace-period=0"
}

require_stopped() {
    now=$(generation)
    [ "$now" = "$stopped" ] || fail "StatefulSet $name was changed during the restore: pause whatever manages it"
}

# A patch takes over the fields that it changes. Release those of object $1, or the next server-side apply, as in
# Helm 4, could not change them.
release_fields() {
    owners=$(field_of "$1" "{range .metadata.managedFields[?(@.manager!=\"$manager\")]}{@},{end}")
    merge "$1" "{\"metadata\": {\"managedFields\": [${owners%,}]}}"
}

set_suspend() {
    found=$(field_of "cronjob/$1" '{.metadata.name}')
    [ -n "$found" ] || return 0
    merge "cronjob/$1" "{\"spec\": {\"suspend\": $2}}"
    release_fields "cronjob/$1"
}

replace_claims() {
    old=$(old_claims)
    require_stopped
    # shellcheck disable=SC2086 # several words
    [ -z "$old" ] || kube delete pvc $old --ignore-not-found
    manifest=$(field "
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  labels: {$template.metadata.labels}
  annotations: {$template.metadata.annotations}
spec: {$template.spec}")
    selector=$(field '{.spec.selector.matchLabels}')
    for entry in $sizes; do
        claim=${entry%%/*}
        size=$(echo "$entry" | awk -F / '{ print $2 }')
        class=${entry##*/}
        found=$(field_of "pvc/$claim" '{.metadata.name}')
        [ -z "$found" ] || continue
        printf %s "$manifest" | patched "
metadata: {name: $claim, labels: $selector, annotations: {$stopped_at: '$stopped'}}
spec: {resources: {requests: {storage: '$size'}}${class:+, storageClassName: \"$class\"}}" | kube create --filename=-
    done
}

restore() {
    mounts=$(field "{range $server.volumeMounts[?(@.name==\"$volume\")]}{@},{end}")
    change_pod "volumes: [{name: $volume, persistentVolumeClaim: {claimName: '$first_claim'}}],
        containers: [{name: stan-admin, volumeMounts: [$mounts]}]"

    # An existing claim has the old data, and a new one may have that of an interrupted run. The image may have no shell.
    require_stopped
    merge "statefulset/$name" "{\"metadata\": {\"annotations\": {\"$intact_claims\": null}}}"
    trap 'echo "$incomplete" >&2' EXIT
    require_job "[python3, -Ic, \"import pathlib, shutil, sys\\n\
for directory in filter(None, sys.argv[1:]):\\n\
    for path in pathlib.Path(directory).glob('*'):\\n\
        if path.is_symlink() or not path.is_dir(): path.unlink()\\n\
        elif path.name != 'lost+found': shutil.rmtree(path)\", '$directory', '$log_path']" \
        "Cannot delete the data on $first_claim"

    echo "Restoring $file"
    options=${log_path:+", --clustered, --node-id=$name-0, '--log-path=$log_path'"}
    require_job "[stan-admin, restore, './$file', '--dir=$directory'$options]" "Cannot restore $file"
    require_stopped
    kube annotate "pvc/$first_claim" --overwrite "$restored=$file" >/dev/null
}

# Put back the replicas and the CronJobs' state. This deletes no data.
finish() {
    merge "statefulset/$name" "{\"spec\": {\"replicas\": $replicas}}"
    for schedule in $schedules; do
        set_suspend "${schedule%/*}" "${schedule#*/}"
    done
    release_fields "statefulset/$name"
    merge "statefulset/$name" "{\"metadata\": {\"annotations\": {
        \"$saved_replicas\": null, \"$saved_schedules\": null, \"$saved_claims\": null,
        \"$intact_claims\": null, \"$stopped_at\": null}}}"
    trap - EXIT
}

# Set $replicas to the number of servers to start. If a restore is unfinished, set $unfinished and take its $schedules.
read_progress() {
    replicas=$(field '{.spec.replicas}')
    unfinished=$(annotation "$saved_replicas")
    [ -n "$unfinished" ] || return 0
    [ "$replicas" != 0 ] || replicas=$unfinished
    schedules=$(annotation "$saved_schedules")
}

# The servers must not start without their data, and the CronJob must not back them up.
cancel() {
    read_progress
    if [ -z "$unfinished" ]; then
        echo "$name has no unfinished restore, so nothing was changed."
        return
    fi

    too_late="Cannot cancel: the restore may have deleted data of $name. To finish it, run this script with its FILE."
    intact=$(annotation "$intact_claims")
    [ -n "$intact" ] || fail "$too_late"
    existing=$(claim_uids)
    for uid in $intact; do
        case "$existing" in *"$uid"*) ;; *) fail "$too_late" ;; esac
    done

    kube delete "job/$name-verify" --ignore-not-found --wait=false >/dev/null
    finish
    echo "Cancelled the restore. $name has its data and $replicas replica(s), and its backup schedule is as before."
}

# From now on, explain on any exit how to go on.
explain_exit() {
    incomplete="The restore is incomplete. To finish it, run this script again."
    cancellation="If it has not deleted any data yet, you can cancel it: $0 --cancel $namespace $name"
    trap 'printf "%s\n" "$incomplete" "$cancellation" >&2' EXIT
    trap 'exit 1' HUP INT TERM
}

is_cancelling="" is_confirmed="" allows_empty="" allows_incomplete=""
backup_claim="" image="" poll_s=${RESTORE_POLL_S:-2}
while :; do
    case "${1-}" in
    --yes) is_confirmed=yes ;;
    --cancel) is_cancelling=yes ;;
    --allow-empty) allows_empty=yes ;;
    --allow-incomplete) allows_incomplete=yes ;;
    --claim=*) backup_claim=${1#*=} ;;
    --image=*) image=${1#*=} ;;
    -*) usage ;;
    *) break ;;
    esac
    shift
done
[ $# = 2 ] || [ $# = 3 ] || usage
namespace=$1 name=$2 file=${3-}
[ -z "$is_cancelling" ] || [ $# = 2 ] || usage
case "$file" in
-* | *[!A-Za-z0-9._/-]*) fail "The file cannot be \"$file\", allowed: one name with letters, digits and ._/-" ;;
esac

read_configuration
read_volume
if [ -n "$is_cancelling" ]; then
    cancel
    exit
fi

read_jobs
if [ -z "$file" ]; then
    require_backup_claim
    job_name=$name-list
    require_job "[stan-admin, backups, .]" "Cannot list the backups"
    exit
fi

read_progress
[ -z "$unfinished" ] || explain_exit
[ -z "$existing_claim" ] || [ "$replicas" -le 1 ] || fail "Cannot restore $name: its servers share $existing_claim"

# The servers may have new messages by now, and the command may be a repetition of one that was killed as it exited.
last_restored=$(field_of "pvc/$first_claim" "{.metadata.annotations.$restored}")
if [ "$last_restored" = "$file" ]; then
    [ -z "$unfinished" ] || finish
    echo "An earlier run has restored $file, so no data was deleted. To restore it once more, first run:"
    echo "kubectl -n $namespace annotate pvc/$first_claim $restored-"
    exit
fi

require_backup_claim
job_name=$name-verify
verify
plan_claims
confirm

explain_exit
stop_servers
run_job "[python3, -Ic, 'import sys; open(sys.argv[1])', './$file']"
if [ "$outcome" != Complete ]; then
    # After an earlier run, the claims may be empty, so the servers must not start.
    [ -n "$unfinished" ] || finish
    fail "$file can no longer be opened, so no data was deleted. A backup Job may have pruned it: $log"
fi

job_name=$name-restore
[ -z "$last_restored" ] || kube annotate "pvc/$first_claim" "$restored-" >/dev/null
[ -n "$existing_claim" ] || replace_claims
restore
finish
echo "Restored $file, and scaled $name to $replicas. To wait for the servers, run:"
echo "kubectl -n $namespace wait statefulset/$name --for='jsonpath={.status.readyReplicas}=$replicas' --timeout=1h"
