{{- $labels := include "campanile.labels" . }}
{{- /* `helm upgrade --reuse-values` leaves out the defaults of values that the installed chart did not have. */}}
{{- $restore := .Values.restore | default dict }}
{{- $account := .Values.serviceAccount | default dict }}
{{- $config := "/etc/campanile/config/$(POD_NAME).toml" }}
{{- $scheme := ternary "HTTP" "HTTPS" .Values.insecure }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "campanile.name" . }}
  labels: {{ $labels }}
spec:
  serviceName: {{ include "campanile.name" . }}
  replicas: {{ .Values.replicas }}
  # A cluster forms only when all its nodes are up.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ merge (fromYaml $labels) (.Values.podLabels | default dict) | toJson }}
      {{- $checksum := dict "checksum/config" (toJson .Values.config | sha256sum) }}
      annotations: {{ merge $checksum .Values.podAnnotations | toJson }}
    spec:
      {{- if or $account.create $account.name }}
      serviceAccountName: {{ $account.name | default (include "campanile.name" .) | quote }}
      {{- end }}
      automountServiceAccountToken: {{ $account.automountToken | default false }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with concat (.Values.image.pullSecrets | default list) (.Values.imagePullSecrets | default list) }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        {{- $selector := .labelSelector | default (dict "matchLabels" (fromYaml $labels)) }}
        - {{ set (deepCopy .) "labelSelector" $selector | toJson }}
        {{- else }}
        {{- range $key, $action := .Values.spread }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $action }}
          labelSelector:
            matchLabels: {{ $labels }}
        {{- end }}
        {{- end }}
      {{- $security := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 }}
      {{- $_ := set $security "fsGroupChangePolicy" "OnRootMismatch" }}
      {{- $_ := set $security "seccompProfile" (dict "type" "RuntimeDefault") }}
      {{- range $key, $value := .Values.podSecurityContext }}
        {{- $_ := set $security $key $value }}
        {{- if kindIs "invalid" $value }}{{ $_ := unset $security $key }}{{ end }}
      {{- end }}
      securityContext: {{ toJson $security }}
      {{- if or .Values.initContainers $restore.source }}
      initContainers:
        {{- range .Values.initContainers }}
        - {{ toJson . }}
        {{- end }}
        {{- if $restore.source }}
        - name: restore
          command: [campanile, restore-pod]
          args:
            - {{ quote $config }}
            - {{ quote $restore.source }}
            {{- with $restore.catchUp }}
            - --catch-up={{ . }}
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          {{- include "campanile.container" . | nindent 10 }}
        {{- end }}
      {{- end }}
      containers:
        - name: campanile
          args: [serve, "--config={{ $config }}"]
          {{- include "campanile.container" . | nindent 10 }}
          ports:
            - {name: api, containerPort: 7701}
            - {name: peer, containerPort: 7801}
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 3
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: {{ include "campanile.name" . }}}}
        {{- with .Values.keysSecret }}
        - {name: keys, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
