{{/*
"yes" if the chart configures routes, otherwise an empty string. A single server of the former chart has no route port, and no network
policy that would protect one. Nor has a single server with embedded streams, because JetStream refuses a route port without routes.
A partition keeps the port, since other Helm releases may connect to it.
*/}}
{{- define "stan.routed" -}}
{{- $hasRoutes := or (gt (int .Values.stan.replicas) 1) .Values.cluster.extraRoutes -}}
{{- $isStandaloneJetStream := and (include "stan.embedsStreams" .) (not .Values.store.partitioning.enabled) -}}
{{- $needsPort := or $hasRoutes (not (or .Values.formerChart $isStandaloneJetStream)) -}}
{{- if and $needsPort (not .Values.stan.nats.url) -}}yes{{- end -}}
{{- end -}}

{{/*
The `authorization` and `urls` of the routes, as JSON. NATS sends only the credentials in a route's URL, so each URL gets those of
nats.config.cluster.authorization. A node without a password accepts such a route, which lets a rolling update add or remove one.

NATS cannot expand $NAME inside a URL. It becomes $(NAME), and `usesEnv` says that Kubernetes must expand it: see "stan.routeEnv".
*/}}
{{- define "stan.routes" -}}
{{- $given := ((.Values.nats.config).cluster).authorization | default dict -}}
{{- $login := dict "user" ($given.user | default $given.username) "password" ($given.password | default $given.pass) -}}
{{- $isHash := regexMatch "^\\$2[abxy]\\$" (toString $login.password) -}}
{{- $routes := dict "urls" list -}}
{{- $inUrl := dict -}}
{{- if and $login.user $login.password (not $isHash) -}}
{{- $_ := set $routes "authorization" (pick $given "timeout") -}}
{{- range $key, $value := $login -}}
{{- $text := kindIs "string" $value | ternary $value (toJson $value) -}}
{{- $_ := set $inUrl $key (urlquery $text | replace "+" "%20") -}}
{{- if regexMatch "^\\$[A-Za-z_][A-Za-z0-9_]*$" $text -}}
{{- $text = printf "$(%s)" (trimPrefix "$" $text) -}}
{{- $_ := set $inUrl $key $text -}}
{{- $_ := set $routes "usesEnv" true -}}
{{- end -}}
{{- $_ := set $routes.authorization $key $text -}}
{{- end -}}
{{- end -}}

{{- $name := include "stan.name" . -}}
{{- $own := list -}}
{{- if gt (int .Values.stan.replicas) 1 -}}
{{- range $number := until (int .Values.stan.replicas) -}}
{{- $own = append $own (printf "nats://%s-%d.%s:6222" $name $number $name) -}}
{{- end -}}
{{- end -}}
{{- range $url := concat $own (.Values.cluster.extraRoutes | default list) | uniq -}}
{{- if and $inUrl (not (contains "@" $url)) -}}
{{- $url = replace "://" (printf "://%s:%s@" $inUrl.user $inUrl.password) $url -}}
{{- end -}}
{{- $_ := set $routes "urls" (append $routes.urls $url) -}}
{{- end -}}
{{- toJson $routes -}}
{{- end -}}

{{/* The variables that hold the routes' settings, if their credentials come from `env`. They must follow those of `env`. */}}
{{- define "stan.routeEnv" -}}
{{- $routes := include "stan.routes" . | fromJson -}}
{{- if and $routes.usesEnv (include "stan.routed" .) }}
- name: STAN_ROUTE_AUTHORIZATION
  value: {{ toRawJson $routes.authorization | quote }}
- name: STAN_ROUTE_URLS
  value: {{ toRawJson $routes.urls | quote }}
{{- end }}
{{- end -}}
