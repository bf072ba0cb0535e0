site_name: amends
site_description: >-
  amends undoes what an AI agent did to other systems if the agent fails, is killed or wrongly reports success. It is
  saga compensation on Kafka, for Python and TypeScript.
docs_dir: ..
site_dir: ../../build/site
exclude_docs: |
  /generators/
  /site/*
  !/site/assets/
hooks: [hooks.py]
validation: {omitted_files: warn, absolute_links: warn, unrecognized_links: warn, anchors: warn}

# The site loads nothing from other hosts.
theme:
  name: material
  font: false
  logo: site/assets/logo.svg
  favicon: site/assets/logo.svg
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Use the dark theme}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Use the light theme}
plugins: [search, offline]
extra:
  generator: false
  polyfills: [site/assets/iframe-worker.js]
extra_css: [site/assets/site.css]
markdown_extensions:
  - tables
  - pymdownx.superfences
  - pymdownx.highlight
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on a code host.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

nav:
  - Start:
      - Overview: index.md
      - guide/jobs.md
      - guide/chat.md
      - guide/undo.md
      - operations/production.md
      - operations/on-call.md
      - tutorial.md
      - concepts.md
      - troubleshooting.md
  - Recipes:
      - recipes/chat-approval.md
      - recipes/check-and-retry.md
      - recipes/repair-state.md
      - recipes/cancel-queued-job.md
      - recipes/mail-after-success.md
      - recipes/delayed-mail.md
      - recipes/rest-service.md
      - recipes/sql.md
      - recipes/rewind.md
  - Guides:
      - Agents:
          - guide/langgraph.md
          - guide/openai-agents.md
          - guide/pydantic-ai.md
          - guide/agents.md
          - guide/tool-loops.md
          - guide/other-languages.md
          - guide/mcp.md
          - guide/workflows.md
          - guide/repeats.md
          - guide/pauses.md
          - guide/preflight.md
      - Undos:
          - guide/tools.md
          - guide/discover.md
          - guide/testing.md
      - Services:
          - guide/rest-services.md
          - guide/outgoing-calls.md
          - guide/ready-made-contracts.md
          - guide/aws.md
          - guide/postgres.md
          - guide/services.md
          - guide/durable-engines.md
  - Operations:
      - On call:
          - operations/runbook.md
          - operations/console.md
          - operations/rewind.md
          - operations/alerts.md
          - operations/dead-letters.md
      - Deploying:
          - operations/deployment.md
          - operations/hosted-services.md
          - operations/sizing.md
          - operations/security.md
          - operations/telemetry.md
          - operations/upgrades.md
          - operations/disaster-recovery.md
          - operations/schema-registry.md
          - operations/faust.md
  - Reference:
      - reference/api.md
      - reference/cli.md
      - reference/settings.md
      - reference/timers.md
      - reference/contract-files.md
      - reference/frameworks.md
      - reference/tool-calls.md
      - reference/jobs.md
      - reference/guesses.md
      - reference/undo.md
      - reference/ready-made-contracts.md
      - reference/incidents.md
      - reference/metrics.md
      - reference/states.md
      - reference/wire-format.md
      - compatibility.md
      - Security policy: repository/SECURITY.md
      - Changelog: repository/CHANGELOG.md
  - Internals:
      - internals/architecture.md
      - internals/protocol.md
      - internals/adding-a-framework.md
      - internals/decisions/README.md
      - internals/decisions/dependencies.md
      - internals/performance.md
      - internals/testing.md
      - internals/failure-cases.md
      - Contributing: repository/CONTRIBUTING.md
