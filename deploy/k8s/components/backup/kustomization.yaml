# Backs up stan-0 every night to the existing claim `stan-backups`, and keeps seven backups.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - cron-job.yaml
