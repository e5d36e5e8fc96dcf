# The manual as a site with search. Build it with tools/nox -s docs.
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
  - Overview:
      - Overview: README.md
      - All pages: docs/README.md
  - Guide:
      - docs/tutorial.md
      - docs/concepts.md
      - docs/operate/migrate.md
      - docs/operate/install.md
      - docs/operate/configure.md
      - docs/operate/cluster.md
      - docs/operate/secure.md
      - docs/operate/monitor.md
      - docs/operate/admin.md
      - docs/operate/backup.md
      - docs/operate/upgrade.md
      - docs/operate/production.md
  - When something fails:
      - docs/operate/troubleshoot.md
      - docs/operate/repair.md
      - docs/operate/slow-consumers.md
      - docs/operate/disk-space.md
  - Applications:
      - docs/reliable-applications.md
      - Python client: clients/python/README.md
      - Examples:
          - Overview: examples/README.md
          - examples/python/README.md
          - examples/node/README.md
          - examples/go/README.md
          - examples/c/README.md
          - examples/jetstream/README.md
      - docs/operate/testing.md
      - docs/operate/work-queues.md
      - docs/operate/dead-letters.md
      - docs/operate/long-jobs.md
      - docs/operate/replay.md
      - docs/operate/autoscaling.md
      - docs/operate/archive.md
      - docs/operate/commands.md
  - Platforms:
      - docs/operate/kubernetes.md
      - docs/operate/sql.md
      - docs/operate/ft.md
      - docs/operate/partitioning.md
      - docs/operate/groups/README.md
      - JetStream:
          - docs/operate/jetstream/README.md
          - docs/operate/jetstream/applications.md
          - docs/operate/jetstream/storage.md
  - Reference:
      - docs/reference/sizing.md
      - docs/benchmarks.md
      - docs/differences.md
      - docs/reference/clients.md
      - docs/reference/options.md
      - docs/reference/configuration.md
      - docs/reference/stan-admin.md
      - docs/reference/subjects.md
      - docs/reference/endpoints.md
      - docs/reference/metrics.md
      - docs/reference/problems.md
      - docs/reference/errors.md
      - Details:
          - docs/reference/migration.md
          - docs/reference/builds.md
          - docs/reference/supervisors.md
          - docs/reference/cluster.md
          - docs/reference/security.md
          - docs/reference/monitoring.md
          - docs/reference/backups.md
          - docs/reference/storage.md
          - docs/reference/upgrades.md
          - docs/reference/work-queues.md
          - docs/reference/jetstream.md
          - docs/reference/kubernetes.md
      - CHANGELOG.md
      - Security policy: SECURITY.md
