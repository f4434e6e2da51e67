site_name: Milepost
site_description: A Kafka-compatible broker that stores records in object storage
# hooks.py adds the pages and the files that they link to, at their paths in the repository.
docs_dir: assets
hooks: [hooks.py]
watch: [..]
# The site also works without a server, and loads nothing from other hosts.
use_directory_urls: false
extra_css: [site.css]

theme:
  name: material
  font: false
  features: [navigation.sections, navigation.footer, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
      toggle: { icon: material/weather-night, name: Dark colors }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
      toggle: { icon: material/weather-sunny, name: Light colors }

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: README.md
  - All pages: docs/index.md
  - Start:
      - docs/getting-started.md
      - docs/concepts.md
      - docs/stores.md
      - docs/install.md
      - docs/migration.md
      - docs/from-msk.md
  - Operate:
      - docs/operations.md
      - docs/cluster-changes.md
      - docs/failures.md
      - docs/sizing.md
      - docs/storage-classes.md
      - docs/clients.md
      - docs/groups.md
      - docs/flink.md
      - docs/tables.md
      - docs/table-columns.md
      - docs/table-catalogs.md
      - docs/table-queries.md
      - docs/direct-reads.md
      - docs/recovery.md
      - docs/console.md
      - docs/cost.md
      - docs/security.md
      - docs/upgrades.md
      - docs/runbooks.md
  - Reference:
      - docs/configuration.md
      - docs/dynamic-configs.md
      - docs/cli.md
      - docs/metrics.md
      - docs/limits.md
      - docs/compatibility.md
      - docs/tested-faults.md
      - docs/performance.md
      - CHANGELOG.md
  - Develop:
      - docs/embedding.md
      - ARCHITECTURE.md
      - docs/decisions.md
      - CONTRIBUTING.md
      - tests/README.md
      - tests/clients/README.md
      - tests/conformance/README.md
