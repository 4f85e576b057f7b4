{{- if gt (int (include "danube.brokers" .)) 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "danube.fullname" . }}
  labels:
    {{- include "danube.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "danube.selector" . | nindent 6 }}
{{- end }}
