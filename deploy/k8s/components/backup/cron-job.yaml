apiVersion: batch/v1
kind: CronJob
metadata:
  name: stan-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        app.kubernetes.io/name: stan-backup
    spec:
      backoffLimit: 2
      template:
        spec:
          # The store's locks work only between processes on the same machine.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      statefulset.kubernetes.io/pod-name: stan-0
          automountServiceAccountToken: false
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            runAsGroup: 1000
            fsGroup: 1000
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          volumes:
            - {name: data, persistentVolumeClaim: {claimName: data-stan-0}}
            - {name: backups, persistentVolumeClaim: {claimName: stan-backups}}
          containers:
            - name: stan-admin
              image: nats-streaming-server:0.13.0
              resources:
                requests: {cpu: 50m, memory: 96Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: ["ALL"]}
              workingDir: /backups
              volumeMounts:
                - {name: data, mountPath: /data}
                - {name: backups, mountPath: /backups}
              # The script is in Python, because the minimal image has no shell.
              # stan-admin runs as its child, because LMDB refuses a reader with the server's process ID, 1.
              command:
                - python3
                - -Ic
                - |
                  import contextlib, glob, os, struct, subprocess, sys, time

                  keep = 7
                  name = "stan"

                  def store_of(file):
                      """Return the identity of the store that a backup has, or None if the file is not a backup."""
                      with open(file, "rb") as backup:
                          backup.seek(max(os.path.getsize(file) - 8, 0))
                          if backup.read() != b"STANBKUP":
                              return None
                          backup.seek(0)
                          if not backup.read(20).startswith(b"STANRECS"):
                              return "any store in backup format 1"

                          # The identity is among the records of database 0, which come first.
                          while len(head := backup.read(11)) == 11:
                              database, key_bytes, value_bytes = struct.unpack("<4xBHI", head)
                              if database != 0 or key_bytes == 0:
                                  break
                              if backup.read(key_bytes) == b"identity":
                                  return backup.read(min(value_bytes, 4096))
                              backup.seek(value_bytes, os.SEEK_CUR)
                      return None

                  def prune():
                      """Keep the newest files, and the newest backup of each store. Return a note for each file that is kept."""
                      files = sorted(glob.glob(f"{name}.*Z.backup"))
                      notes = dict.fromkeys(files[-keep:], "")
                      newest_of = {}
                      for file in files:
                          try:
                              newest_of[store_of(file)] = file
                          except OSError as error:  # it may be the only backup of lost data
                              notes[file] = f"(kept, because it cannot be read: {error.strerror})"

                      # A server that has lost its data starts with a new store, whose backups must not replace those of the old one.
                      newest_of.pop(None, None)
                      newest = sorted(newest_of.values())
                      for file in newest:
                          is_earlier = file != newest[-1]
                          notes[file] = "(the last backup of an earlier store, kept until you delete it)" if is_earlier else ""

                      for file in files:
                          if file not in notes:
                              os.remove(file)
                      return notes

                  with contextlib.suppress(OSError):  # the second call reports it, once the backup exists
                      prune()  # after `keep` was lowered, this makes room
                  file = time.strftime(f"{name}.%Y%m%dT%H%M%SZ.backup", time.gmtime())
                  status = subprocess.call(["stan-admin", "backup", file, *sys.argv[1:]])
                  print("Backups:")
                  for file, note in sorted(prune().items()):
                      print(f"{file} {os.path.getsize(file)} bytes {note}".strip())
                  sys.exit(status)
              args:
                - --dir=/data/store
                - --monitoring=http://stan-0.stan:8222
                - --monitoring=http://stan-1.stan:8222
                - --monitoring=http://stan-2.stan:8222
