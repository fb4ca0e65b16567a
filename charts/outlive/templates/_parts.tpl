{{- define "outlive.labels" -}}
{app.kubernetes.io/name: outlive, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "outlive.podSecurity" -}}
runAsNonRoot: true
runAsUser: {{ int .Values.user }}
runAsGroup: {{ int .Values.user }}
fsGroup: {{ int .Values.user }}
# Or the kubelet would change the rights of all replicated files at every start.
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* A container of Outlive's own image. */}}
{{- define "outlive.tool" -}}
image: {{ quote .Values.outliveImage }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{ toJson .Values.resources }}
{{- end }}

{{- define "outlive.restricted" -}}
{allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, readOnlyRootFilesystem: {{ . }}}
{{- end }}
