# A ServiceMonitor for the Prometheus operator. Add it to an overlay with `components: [../../components/service-monitor]`
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - service-monitor.yaml
