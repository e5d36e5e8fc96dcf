stan:
  auth: {enabled: true, username: "123", password: 'a "b" \ $c #'}
backup: {claimName: backups, schedule: "0 3 * * *", restore: stan.*Z.backup}
podLabels: {team: orders, app.kubernetes.io/name: other}
initContainers: [{name: prepare, image: busybox}]
extraVolumes: [{name: archive, emptyDir: {}}]
extraVolumeMounts: [{name: archive, mountPath: /archive}]
