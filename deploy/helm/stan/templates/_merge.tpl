{{/*
Takes a list of a map in YAML and a `merge` value, and renders the result. Without changes, the text is passed through.
docs/reference/kubernetes.md has the rules. Helm's own functions would replace lists, and ignore empty maps.
*/}}
{{- define "stan.merged" -}}
{{- $text := first . -}}
{{- with last . -}}
{{- $map := printf "%s\n" $text | fromYaml -}}
{{- with $map.Error -}}{{- fail . -}}{{- end -}}
{{- include "stan.mergeMap" (list $map .) -}}
{{- toYaml $map -}}
{{- else -}}
{{- $text -}}
{{- end -}}
{{- end -}}

{{/* Takes a list of a map and its changes, and modifies the map in place. */}}
{{- define "stan.mergeMap" -}}
{{- $map := first . -}}
{{- range $key, $new := last . | deepCopy -}}
  {{- $old := get $map $key -}}
  {{- $areMaps := and (kindIs "map" $old) (kindIs "map" $new) -}}
  {{- $areLists := and (kindIs "slice" $old) (kindIs "slice" $new) -}}
  {{- if kindIs "invalid" $new -}}
    {{- /* A null cannot mean removal, because Helm drops some nulls before the chart sees them. */ -}}
  {{- else if and $areMaps (or $new (has $key (list "metadata" "spec"))) -}}
    {{- /* An empty `metadata` or `spec` is what remains when the operator unsets its last key. */ -}}
    {{- include "stan.mergeMap" (list $old $new) -}}
  {{- else if and $areLists $new (kindIs "map" (first $new)) -}}
    {{- $_ := set $map $key (include "stan.mergedItems" (list $old $new) | fromJsonArray) -}}
  {{- else -}}
    {{- $_ := set $map $key $new -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes a list of the chart's items and the operator's, which are maps, and returns the merged items as JSON. */}}
{{- define "stan.mergedItems" -}}
{{- $items := first . -}}
{{- $added := list -}}
{{- range $new := last . -}}
  {{- /* mountPath precedes name, because a volume can be mounted twice. */ -}}
  {{- $key := pick $new "mountPath" "name" "port" | keys | sortAlpha | first -}}
  {{- $match := dict -}}
  {{- range $old := $items -}}
    {{- if and $key (eq (get $old $key | toString) (get $new $key | toString)) -}}{{- $match = $old -}}{{- end -}}
  {{- end -}}
  {{- if $match -}}
    {{- include "stan.mergeMap" (list $match $new) -}}
  {{- else -}}
    {{- $added = append $added $new -}}
  {{- end -}}
{{- end -}}
{{- concat $items $added | toJson -}}
{{- end -}}
