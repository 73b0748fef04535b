# The quick parts of `make check`; CONTRIBUTING.md says how to enable them. The hooks run the tools of the
# Makefile's environment, so constraints.txt is the only place that pins their versions.
minimum_pre_commit_version: "3.2.0"
default_stages: [pre-commit]

repos:
  - repo: local
    hooks:
      - id: install
        name: make install
        entry: make --silent install
        language: system
        pass_filenames: false
        always_run: true
        fail_fast: true # The other hooks need the environment.

      - id: ruff-format
        name: ruff format
        entry: .mosaik/venv/bin/ruff format --check
        language: system
        types_or: [python, pyi]
        require_serial: true

      - id: ruff-check
        name: ruff check
        entry: .mosaik/venv/bin/ruff check --no-fix
        language: system
        types_or: [python, pyi]
        require_serial: true

      - id: lint-imports
        name: import contracts
        entry: .mosaik/venv/bin/lint-imports --no-cache
        language: system
        files: (\.py|^pyproject\.toml)$
        pass_filenames: false
