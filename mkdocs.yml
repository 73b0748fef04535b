site_name: mosaik
site_description: An embedded Raft library for Python with pluggable log storage.
site_dir: .mosaik/site
use_directory_urls: false  # the site can be read from the file system
strict: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false  # no requests to other hosts
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo

extra_css: [site.css]
hooks: [tests/docs/anchors.py, tests/docs/rendering.py]

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            extensions: [tests/docs/blocking_members.py]
            filters: public
            inherited_members: true
            merge_init_into_class: true
            members_order: [__all__, source]
            separate_signature: true
            show_if_no_docstring: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_toc: true

markdown_extensions:
  - attr_list
  - mkdocs-click
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.snippets:
      check_paths: true
  - toc:
      permalink: true
      toc_depth: 3

nav:
  - Start:
      - index.md
      - Tutorial: tutorial.md
      - how-to/join-a-group.md
      - how-to/write-a-state-machine.md
      - how-to/choose-storage.md
      - how-to/write-a-store.md
      - how-to/test-crash-recovery.md
  - Build a service:
      - how-to/build-a-web-service.md
      - how-to/run-in-your-server.md
      - how-to/use-a-client.md
      - how-to/run-tasks.md
      - how-to/inspect-the-state.md
      - how-to/upgrade-an-application.md
      - how-to/search-for-bugs.md
      - how-to/implement-state-machine.md
  - Use building blocks:
      - how-to/use-the-key-value-store.md
      - how-to/use-locks-and-elections.md
      - how-to/watch-changes.md
      - how-to/use-collections.md
      - how-to/use-streams.md
      - how-to/move-from-etcd.md
  - Operate:
      - Run:
          - how-to/deploy.md
          - how-to/administer-a-cluster.md
          - how-to/monitor.md
          - how-to/runbook.md
          - how-to/upgrade-mosaik.md
      - Keep the data:
          - how-to/back-up-and-move.md
          - how-to/recover.md
          - how-to/manage-snapshots.md
          - how-to/keep-rows-on-disk.md
          - how-to/share-a-database.md
          - how-to/erase-data.md
      - Secure:
          - how-to/issue-credentials.md
          - how-to/require-tickets.md
          - how-to/encrypt-at-rest.md
  - Understand:
      - explanation/guarantees.md
      - explanation/membership.md
      - explanation/storage.md
      - explanation/effects.md
      - glossary.md
  - Reference:
      - Python API:
          - reference/api/index.md
          - reference/api/groups.md
          - reference/api/network.md
          - reference/api/client.md
          - reference/api/machines.md
          - reference/api/web.md
          - reference/api/storage.md
          - reference/api/tickets.md
          - reference/api/errors.md
          - reference/api/testing.md
          - reference/api/conformance.md
          - reference/api/blocking.md
          - reference/api/collections.md
          - reference/api/coordination.md
          - reference/api/streams.md
          - reference/api/state.md
          - reference/api/monitoring.md
      - In your code:
          - reference/groups.md
          - reference/machines.md
          - reference/types.md
          - reference/etcd.md
      - Storage:
          - reference/storage-backends.md
          - reference/custom-stores.md
          - reference/storage-rules.md
      - In operation:
          - reference/configuration.md
          - reference/cli.md
          - reference/metrics.md
          - reference/network.md
      - reference/limits.md
      - reference/platforms.md
      - reference/rust-crate.md
