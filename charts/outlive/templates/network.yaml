apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "outlive.labels" . }}
spec:
  type: {{ .Values.serviceType }}
  selector: {{ include "outlive.labels" . }}
  ports: [{name: {{ .Values.protocol }}, port: {{ .Values.port }}, targetPort: front}]
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{ include "outlive.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # replicas need each other to get ready
  selector: {{ include "outlive.labels" . }}
  ports: [{name: probes, port: 15091}]
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels: {{ include "outlive.labels" . }}
  policyTypes: [Ingress]
  ingress:
    # Not the service's own port: what it answers there may be lost.
    - ports: [{port: front}, {port: probes}{{ if .Values.redirect }}, {port: {{ .Values.port }}}{{ end }}]
    - from: [{podSelector: {matchLabels: {{ include "outlive.labels" . }}}}]
      ports: [{port: admin}, {port: peer}, {port: gate}]
{{- end }}
