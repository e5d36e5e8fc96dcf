version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
    commit-message:
      prefix: workflows
  - package-ecosystem: uv
    directory: /requirements
    schedule:
      interval: weekly
    # The ranges in runtime.in must stay those of pyproject.toml.
    versioning-strategy: lockfile-only
    allow:
      - dependency-type: all
    groups:
      python:
        patterns: ["*"]
    commit-message:
      prefix: dependencies
