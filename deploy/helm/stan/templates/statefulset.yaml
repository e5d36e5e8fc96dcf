{{- $name := include "stan.name" . -}}
{{- $secrets := (include "stan.secrets" . | fromJson).list -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "stan.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.stan.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "stan.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "stan.selector" . | nindent 8 }}
      annotations:
        # A configuration change alters this checksum, which triggers a rolling restart.
        checksum/config: {{ cat (include "stan.configuration" .) .Values.store.sql.source | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.securityContext }}
      securityContext:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "stan.selector" . | nindent 18 }}
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - labelSelector:
            matchLabels:
              {{- include "stan.selector" $ | nindent 14 }}
          {{- toYaml (merge (omit . "labelSelector") (dict "whenUnsatisfiable" "DoNotSchedule")) | nindent 10 }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: stan
          image: {{ include "stan.image" . | quote }}
          imagePullPolicy: {{ .Values.stan.pullPolicy | default .Values.image.pullPolicy }}
          args: ["-c", "/etc/stan-config/stan.conf"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: POD_HOST
              value: $(POD_NAME).{{ $name }}.$(POD_NAMESPACE).svc
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- if eq .Values.store.type "sql" }}
            {{- include "stan.database" . | trim | nindent 12 }}
            {{- end }}
            {{- with .Values.store.encryption.secret }}
            - name: NATS_STREAMING_ENCRYPTION_KEY
              valueFrom:
                secretKeyRef:
                  {{- toYaml . | nindent 18 }}
            {{- end }}
          ports:
            {{- if not .Values.stan.nats.url }}
            - name: client
              containerPort: 4222
            - name: routes
              containerPort: 6222
            {{- end }}
            - name: monitor
              containerPort: 8222
          startupProbe:
            {{- toYaml .Values.startupProbe | nindent 12 }}
          livenessProbe:
            {{- toYaml .Values.livenessProbe | nindent 12 }}
          readinessProbe:
            {{- toYaml .Values.readinessProbe | nindent 12 }}
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.stan.securityContext }}
          securityContext:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            {{- if include "stan.disk" . }}
            - name: data
              mountPath: {{ .Values.store.volume.mount }}
            {{- end }}
            - name: config
              mountPath: /etc/stan-config
            - name: tmp
              mountPath: /tmp
            {{- range $secrets }}
            - name: {{ .volume }}
              mountPath: {{ .path }}
              readOnly: true
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}-config
            {{- if .Values.store.backup.enabled }}
            defaultMode: 0555
            {{- end }}
        - name: tmp
          emptyDir: {}
        {{- range $secrets }}
        - name: {{ .volume }}
          secret:
            secretName: {{ .secret }}
            defaultMode: 0440
        {{- end }}
        {{- if and (include "stan.disk" .) (not .Values.store.volume.enabled) }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- if and (include "stan.disk" .) (include "stan.group" .) }}
        - name: data
          persistentVolumeClaim:
            {{- toYaml .Values.store.volume.persistentVolumeClaim | nindent 12 }}
        {{- end }}
  {{- if and (include "stan.disk" .) .Values.store.volume.enabled (not (include "stan.group" .)) }}
  {{- with .Values.store.volume }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: {{ (kindIs "string" .accessModes | ternary (list .accessModes) .accessModes) | toJson }}
        {{- with .storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .storageSize }}
  {{- end }}
  {{- end }}
