# `make site` builds the documentation site. `.venv/bin/mkdocs serve` previews it.
site_name: Horae
site_description: Documentation for Horae, a distributed cron
site_dir: build/site
strict: true
hooks: [scripts/site_hooks.py]
extra_css: [site.css]
extra_javascript: [site.js]

plugins:
  - search:
      separator: '[\s\-,()/]+' # By default, a word after a parenthesis or slash is not found.

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # The default fonts come from Google.
  icon: { logo: material/clock-outline }
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default }
    - { media: "(prefers-color-scheme: dark)", scheme: slate }

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists # Keeps the numbers of steps that continue after a code block.
  - toc: { permalink: true }

nav:
  - Home: README.md
  - tutorial.md
  - How-to guides:
      - Write jobs:
          - how-to/applications.md
          - how-to/django.md
          - how-to/jobs-as-files.md
          - how-to/kubernetes.md
          - how-to/all-nodes.md
          - how-to/groups.md
          - how-to/idempotent-targets.md
          - repository/examples/README.md
      - Look after jobs:
          - how-to/managing-jobs.md
          - how-to/calendars-and-backfills.md
          - how-to/dashboard.md
          - how-to/notifications.md
          - how-to/troubleshooting.md
      - Migrate:
          - how-to/migrate-from-crontab.md
          - how-to/migrate-from-kubernetes.md
          - how-to/migrate-from-dkron.md
          - how-to/migrate-from-celery-beat.md
          - how-to/imports.md
      - Set up a cluster:
          - runbooks/install.md
          - repository/deploy/README.md
          - how-to/security.md
          - how-to/sso.md
          - runbooks/reverse-proxy.md
          - runbooks/workers.md
          - runbooks/alerting.md
          - runbooks/backup.md
      - Maintain a cluster:
          - runbooks/upgrade.md
          - runbooks/restart.md
          - runbooks/pause.md
          - runbooks/members.md
          - runbooks/rotate-keys.md
          - runbooks/disk-space.md
          - runbooks/archive.md
      - Respond to an incident:
          - runbooks/diagnose.md
          - runbooks/recover.md
          - runbooks/corruption.md
          - runbooks/clocks.md
          - runbooks/quarantine.md
  - Reference:
      - Jobs:
          - reference/jobs.md
          - reference/schedules.md
          - reference/targets.md
          - reference/http-targets.md
          - reference/task-workers.md
          - reference/health.md
      - Interfaces:
          - reference/cli.md
          - reference/api.md
          - reference/grpc.md
          - reference/python-client.md
          - reference/tasks.md
      - Cluster:
          - reference/config.md
          - reference/metrics.md
          - reference/limits.md
          - performance.md
          - reference/compatibility.md
          - repository/CHANGELOG.md
      - reference/glossary.md
  - Concepts:
      - concepts/how-it-works.md
      - concepts/policies.md
      - concepts/delivery.md
      - concepts/fairness.md
      - concepts/history.md
      - concepts/logs.md
      - concepts/threat-model.md
      - concepts/chaos.md
