{{- if eq (empty .Values.keysSecret) (empty .Values.insecure) }}
  {{- fail "set either keysSecret (a Secret with the files from `campanile init`) or insecure=true" }}
{{- end }}
{{- $usual := dict "replicaCount" "replicas" "serviceAccountName" "serviceAccount.name" "extraEnv" "env" "extraEnvFrom" "envFrom" }}
{{- range $wrong, $right := $usual }}
  {{- if hasKey $.Values $wrong }}
    {{- fail (printf "this chart has no value %s: use %s" $wrong $right) }}
  {{- end }}
{{- end }}
{{- $name := include "campanile.name" . }}
{{- if ne $name .Release.Name }}
  {{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  {{- if eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $installed) "campanile" }}
    {{- fail "this release is installed without fullnameOverride; with it, its nodes would get empty volumes" }}
  {{- end }}
{{- end }}
{{- $domain := printf "%s.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $pods := list }}
{{- $members := list }}
{{- range $ordinal := until (int .Values.replicas) }}
  {{- $own := get $.Values.pods (toString $ordinal) | default dict }}
  {{- $pod := mergeOverwrite (dict "node" (add1 $ordinal)) $.Values.config $own }}
  {{- $pods = append $pods $pod }}
  {{- $members = append $members (printf "%d=%s-%d.%s:7801" (int $pod.node) $name $ordinal $domain) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "campanile.labels" . }}
data:
  {{- range $ordinal, $pod := $pods }}
  {{- $base := dict "cluster" (join "," $members) "listen" "0.0.0.0:7701" "peer" "0.0.0.0:7801" }}
  {{- /* A subdirectory, because the volume's root belongs to root and may contain lost+found. */}}
  {{- $_ := set $base "data" "/var/lib/campanile/data" }}
  {{- if $.Values.insecure }}
    {{- $_ := set $base "insecure" true }}
  {{- else }}
    {{- $cert := printf "node-%d.pem" (int $pod.node) }}
    {{- $key := printf "node-%d.key" (int $pod.node) }}
    {{- $tls := dict "tls_cert" $cert "tls_key" $key "peer_cert" $cert "peer_key" $key "peer_ca" "ca.pem" }}
    {{- range $setting, $file := merge $tls (dict "tokens" "tokens.toml" "secret_keys" "secrets.toml") }}
      {{- $_ := set $base $setting (print "/etc/campanile/keys/" $file) }}
    {{- end }}
  {{- end }}
  {{ $name }}-{{ $ordinal }}.toml: |
    {{- range $setting, $value := mergeOverwrite $base $pod }}
    {{ $setting }} = {{ toJson $value }}
    {{- end }}
  {{- end }}
