apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations: {helm.sh/hook: test}
spec:
  restartPolicy: Never
  serviceAccountName: {{ .Release.Name }}
  imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
  securityContext: {{- include "outlive.podSecurity" . | nindent 4 }}
  containers:
    - name: test
      {{- include "outlive.tool" . | nindent 6 }}
      securityContext: {{ include "outlive.restricted" true }}
      command: [python3, -c, {{ .Files.Get "files/check.py" | toJson }}]
      args: {{ list .Release.Name (toString .Values.port) .Values.test.write .Values.test.body .Values.test.read | toJson }}
