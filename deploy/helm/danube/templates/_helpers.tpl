{{/* The base name of the release's resources. */}}
{{- define "danube.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 52 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 52 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The pod selector labels. They must not change during the life of a release. */}}
{{- define "danube.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "danube.labels" -}}
{{ include "danube.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{/* The address that is advertised to clients. */}}
{{- define "danube.advertised" -}}
{{- if .Values.advertisedAddr -}}
{{- .Values.advertisedAddr -}}
{{- else -}}
{{- printf "%s.%s.svc:%d" (include "danube.fullname" .) .Release.Namespace (int .Values.service.clientPort) -}}
{{- end -}}
{{- end -}}

{{/* The DNS domain of the pods. */}}
{{- define "danube.domain" -}}
{{- printf "%s-headless.%s.svc" (include "danube.fullname" .) .Release.Namespace -}}
{{- end -}}

{{/* The seed nodes: at most the first three brokers, so that adding more restarts no pod. */}}
{{- define "danube.seeds" -}}
{{- range $at := until (int (min 3 .Values.brokers)) -}}
{{- if $at }},{{ end }}{{ include "danube.fullname" $ }}-{{ $at }}.{{ include "danube.domain" $ }}:7650
{{- end -}}
{{- end -}}

{{/* Not empty if the brokers run in cluster mode. */}}
{{- define "danube.isCluster" -}}
{{- if or .Values.clusterMode (gt (int .Values.brokers) 1) }}true{{ end -}}
{{- end -}}

{{/*
Rejects two upgrades that would never finish. Standalone to cluster: a rolling update replaces pod 0
only after the new pods are ready, but they wait for pod 0 to open its Raft port. Cluster to
standalone: a cluster member cannot start in standalone mode.
*/}}
{{- define "danube.checkUpgrade" -}}
{{- $name := include "danube.fullname" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $wasCluster := false -}}
{{- range .spec.template.spec.containers -}}
{{- range .env -}}
{{- if eq .name "DANUBE_SEED_NODES" }}{{ $wasCluster = true }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if and (not $wasCluster) (eq (int .spec.replicas) 1) (gt (int $.Values.brokers) 1) -}}
{{- fail (printf "%s runs one standalone broker, which other brokers cannot join. Upgrade in two steps: first with `--set brokers=1,clusterMode=true --wait`, then with `--set brokers=%d`. With auth mode auto-tls, all brokers need DANUBE_CLUSTER_SECRET in extraEnv; if it is not set yet, use the content of /var/lib/danube/tls/cluster_ca.secret in pod %s-0." $name (int $.Values.brokers) $name) -}}
{{- end -}}
{{- if and $wasCluster (not (include "danube.isCluster" $)) -}}
{{- fail (printf "%s runs in cluster mode, and its brokers cannot start standalone. To scale down to one broker, unload and remove the others as described in docs/cluster.md, then upgrade with `--set brokers=1,clusterMode=true`." $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
