{{- $name := .Release.Name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
# What it takes to follow `kubectl scale` and to replace a lost pod, for this release's own objects alone.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}]}
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, delete]
    resourceNames: [{{ range until 9 }}{{ $name }}-{{ . }}, {{ end }}]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, delete]
    resourceNames: [{{ range until 9 }}data-{{ $name }}-{{ . }}, {{ end }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}]
{{- if not .Values.tlsSecret }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-peers
{{- with lookup "v1" "Secret" .Release.Namespace (print $name "-peers") }}
data: {{ toJson .data }}
{{- else }}
{{- $authority := genCA "Outlive cluster authority" 3650 }}
{{- $replica := genSignedCert "replica" nil (list "replica.outlive.invalid" "localhost") 3650 $authority }}
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $replica.Cert }}
  tls.key: {{ b64enc $replica.Key }}
{{- end }}
{{- end }}
