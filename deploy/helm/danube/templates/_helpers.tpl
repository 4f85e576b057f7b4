{{/* The name of everything that this release makes. */}}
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

{{/* What finds the pod; never changes during the life of a release. */}}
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

{{/* What clients are told to connect to. */}}
{{- define "danube.advertised" -}}
{{- if .Values.advertisedAddr -}}
{{- .Values.advertisedAddr -}}
{{- else -}}
{{- printf "%s.%s.svc:%d" (include "danube.fullname" .) .Release.Namespace (int .Values.service.clientPort) -}}
{{- end -}}
{{- end -}}

{{/* Below which the pods have their names. */}}
{{- define "danube.domain" -}}
{{- printf "%s-headless.%s.svc" (include "danube.fullname" .) .Release.Namespace -}}
{{- end -}}

{{/* The brokers that form the cluster: the first three at most, so that one more broker restarts none. */}}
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
Refuses the upgrades that would never finish. A rolling update replaces pod 0 last, after the new pods are ready, and
they wait for pod 0 to open its port for brokers. And a broker of a cluster does not start in standalone mode.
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
{{- fail (printf "%s runs in cluster mode, and its brokers cannot start standalone. To go on with one broker, unload and remove the others as docs/cluster.md says, then upgrade with `--set brokers=1,clusterMode=true`." $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
