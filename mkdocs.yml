# The manual as a site with search. Build it with tools/checks/docs.
site_name: NATS Streaming Server
site_dir: build/manual
use_directory_urls: false
hooks: [tools/manual_hooks.py]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # the site loads nothing from other hosts
  features: [navigation.tabs, content.code.copy, search.highlight]
extra_css: [docs/manual.css]
extra_javascript: [docs/manual.js]

plugins:
  - search:
      fields:
        title: {boost: 10.0} # by default, one word in a heading outranks a whole error message in a table
      separator: '[\s\-,:=/()\[\]"]+|\.(?!\w)'

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # the same anchors as on GitHub

# The hooks make these paths relative to the repository.
nav:
  - Evaluate:
      - Overview: README.md
      - Tutorial: docs/tutorial.md
      - Client compatibility: docs/reference/clients.md
      - docs/benchmarks.md
      - docs/spec/differences.md
      - Migrate from the original: docs/operate/migrate.md
      - Security policy and updates: SECURITY.md
      - CHANGELOG.md
      - All pages: docs/README.md
  - Write applications:
      - Python client: clients/python/README.md
      - docs/operate/testing.md
      - docs/operate/work-queues.md
      - docs/operate/long-jobs.md
      - Dead letters: docs/operate/dead-letters.md
      - docs/operate/commands.md
      - Examples:
          - Overview: examples/README.md
          - examples/python/README.md
          - examples/node/README.md
          - examples/go/README.md
          - examples/c/README.md
          - examples/jetstream/README.md
  - Deploy:
      - docs/operate/production.md
      - docs/operate/install.md
      - docs/operate/configure.md
      - docs/operate/secure.md
      - docs/operate/run.md
      - docs/operate/docker.md
      - docs/operate/kubernetes.md
      - docs/operate/cluster.md
      - docs/operate/ft.md
      - docs/operate/sql.md
      - docs/operate/partitioning.md
      - Cluster groups:
          - docs/operate/groups/README.md
          - docs/operate/groups/move.md
          - docs/operate/groups/restore.md
  - Operate:
      - docs/operate/monitor.md
      - docs/operate/admin.md
      - docs/operate/backup.md
      - docs/operate/archive.md
      - docs/operate/upgrade.md
      - docs/operate/troubleshoot.md
      - docs/operate/repair.md
      - docs/operate/damage.md
      - JetStream:
          - docs/operate/jetstream/README.md
          - docs/operate/jetstream/applications.md
          - docs/operate/jetstream/storage.md
  - Reference:
      - docs/reference/options.md
      - docs/reference/configuration.md
      - docs/reference/stan-admin.md
      - docs/reference/endpoints.md
      - docs/reference/metrics.md
      - docs/reference/problems.md
      - docs/reference/errors.md
      - docs/reference/subjects.md
      - docs/reference/sizing.md
      - docs/reference/migration.md
      - docs/reference/builds.md
      - docs/reference/earlier-releases.md
      - docs/design/glossary.md
      - Specification:
          - Overview: docs/spec/README.md
          - docs/spec/reliability.md
          - docs/spec/wire.md
          - docs/spec/clients.md
          - docs/spec/publishing.md
          - docs/spec/subscriptions.md
          - docs/spec/delivery.md
          - docs/spec/failover.md
          - docs/spec/command-line.md
          - docs/spec/configuration-file.md
          - docs/spec/process.md
          - docs/spec/monitoring.md
          - docs/spec/clustering.md
          - docs/spec/stores.md
          - docs/spec/operations.md
  - Contribute:
      - CONTRIBUTING.md
      - docs/design/architecture.md
      - docs/design/map.md
      - docs/design/delivery.md
      - docs/design/damage.md
      - docs/design/cluster.md
      - docs/design/moves.md
      - docs/design/jetstream.md
      - docs/design/scale.md
      - docs/design/light-traffic.md
      - docs/design/libraries.md
      - docs/design/simulation.md
      - Benchmark method: benchmarks/README.md
      - Decisions:
          - Overview: docs/decisions/README.md
          - docs/decisions/0001-pysyncobj-as-kernel.md
          - docs/decisions/0002-journal-first-lmdb-behind.md
          - docs/decisions/0003-nats-client-and-own-protocol.md
          - docs/decisions/0004-one-entry-per-batch.md
          - docs/decisions/0005-limits-are-replicated.md
          - docs/decisions/0006-members-are-journals.md
          - docs/decisions/0007-short-timeouts-and-a-lease.md
          - docs/decisions/0008-streams-are-converted-as-files.md
          - docs/decisions/0009-a-lobby-instead-of-a-proxy.md
          - docs/decisions/0010-every-cluster-group-answers-pings.md
          - docs/decisions/0011-the-file-server-fences.md
          - docs/decisions/0012-the-original-never-starts-on-our-data.md
          - docs/decisions/0013-own-http-server.md
          - docs/decisions/0014-damaged-nodes-heal-from-peers.md
