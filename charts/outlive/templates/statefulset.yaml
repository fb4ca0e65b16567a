{{- $name := .Release.Name }}
{{- if and .Values.initialFiles (hasPrefix (print (clean .Values.files) "/") (print .Values.initialFiles "/")) }}
{{- fail "the volume at `files` would hide `initialFiles`: put those elsewhere in the image" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "outlive.labels" . }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel # no pod gets ready without a majority
  selector:
    matchLabels: {{ include "outlive.labels" . }}
  template:
    metadata:
      labels: {{ include "outlive.labels" . }}
      annotations:
        kubectl.kubernetes.io/default-container: service
        outlive/settings: {{ quote .Values.settings }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false # a Service called outlive would set OUTLIVE_PORT
      terminationGracePeriodSeconds: 40
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      securityContext: {{- include "outlive.podSecurity" . | nindent 8 }}
      tolerations:
        {{- range list "unreachable" "not-ready" }}
        - {key: node.kubernetes.io/{{ . }}, operator: Exists, effect: NoExecute, tolerationSeconds: {{ $.Values.lostAfter }}}
        {{- end }}
      affinity:
        podAntiAffinity:
          {{- $apart := printf "{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: %s}}" (include "outlive.labels" .) }}
          {{- if eq .Values.spread "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $apart }}}]
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "outlive.labels" . }}
      initContainers:
        - name: install
          {{- include "outlive.tool" . | nindent 10 }}
          args: [install, /volume, --data-dir, /var/lib/outlive]
          securityContext: {{ include "outlive.restricted" true }}
          volumeMounts:
            - {name: outlive, mountPath: /volume}
            - {name: data, mountPath: /var/lib/outlive}
        {{- if .Values.redirect }}
        - name: redirect # the rule ends with the pod's network
          {{- include "outlive.tool" . | nindent 10 }}
          args: [redirect, "{{ .Values.port }}", "15080"]
          securityContext: {runAsNonRoot: false, runAsUser: 0, capabilities: {drop: [ALL], add: [NET_ADMIN]}}
        {{- end }}
      containers:
        - name: service
          image: {{ quote .Values.image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command: [/outlive/bin/outlive, serve, --file, /etc/outlive/outlive.toml, --]
          args: {{ toJson .Values.command }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources }}
          securityContext: {{ include "outlive.restricted" .Values.readOnlyRoot }}
          envFrom: {{ toJson .Values.envFrom }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: OUTLIVE_HOST_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: OUTLIVE_HOST_NAME, value: "$(POD_NAME).{{ $name }}-peers"}
            - {name: OUTLIVE_HOST_CLUSTER, value: {{ quote $name }}}
            - {name: OUTLIVE_HOST_STATEFUL_SET, value: {{ quote $name }}}
            - {name: OUTLIVE_HOST_LOST_AFTER, value: "{{ .Values.lostAfter }}"}
            - {name: OUTLIVE_HOST_VERSION, value: {{ quote .Values.image }}}
            - {name: OUTLIVE_HOST_TLS, value: /etc/outlive}
            - {name: OUTLIVE_HOST_PEER_PORT, value: "15100"}
            - {name: OUTLIVE_PORT, value: "15080"}
            - {name: OUTLIVE_ADMIN_PORT, value: "15090"}
            - {name: OUTLIVE_APP_PORT, value: "{{ .Values.port }}"}
            - {name: OUTLIVE_PROTOCOL, value: {{ .Values.protocol }}}
            - {name: OUTLIVE_READY, value: {{ quote .Values.ready }}}
            - {name: OUTLIVE_DATA_DIR, value: /var/lib/outlive}
            - {name: OUTLIVE_COPY, value: "true"}
            {{- if .Values.files }}
            - {name: OUTLIVE_FILES, value: {{ .Values.initialFiles | default "/outlive/empty" | quote }}}
            - {name: OUTLIVE_HOST_MOUNTED, value: {{ clean .Values.files | quote }}}
            {{- end }}
            {{- range $key, $value := .Values.env }}
            - {name: {{ quote $key }}, value: {{ quote $value }}}
            {{- end }}
          ports:
            - {name: front, containerPort: 15080}
            - {name: admin, containerPort: 15090}
            - {name: probes, containerPort: 15091}
            - {name: peer, containerPort: 15100}
            - {name: gate, containerPort: 15101}
          # /metrics answers once the pod is a member, and has verified its log. That needs no majority.
          startupProbe: {httpGet: {path: /metrics, port: probes}, periodSeconds: 1, failureThreshold: 900}
          readinessProbe: {httpGet: {path: /readyz, port: probes}, periodSeconds: 1, timeoutSeconds: 2, failureThreshold: 2}
          livenessProbe: {httpGet: {path: /livez, port: probes}, periodSeconds: 10, timeoutSeconds: 5}
          lifecycle:
            preStop: {sleep: {seconds: 2}} # until no node sends new clients here
          volumeMounts:
            - {name: outlive, mountPath: /outlive, readOnly: true}
            - {name: settings, mountPath: /etc/outlive, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: data, mountPath: /var/lib/outlive}
            {{- if .Values.files }}
            - {name: data, subPath: work, mountPath: {{ clean .Values.files | quote }}}
            {{- end }}
      volumes:
        - {name: outlive, emptyDir: {sizeLimit: 256Mi}}
        - {name: tmp, emptyDir: {}}
        - name: settings
          projected:
            defaultMode: 0440
            sources:
              - downwardAPI:
                  items: [{path: outlive.toml, fieldRef: {fieldPath: "metadata.annotations['outlive/settings']"}}]
              - secret:
                  name: {{ .Values.tlsSecret | default (print $name "-peers") }}
                  items:
                    - {key: ca.crt, path: ca.pem}
                    - {key: tls.crt, path: replica.pem}
                    - {key: tls.key, path: replica.key}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "outlive.labels" . }}
