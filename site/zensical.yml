# The configuration of Zensical. prepare.py adds the name, the address, the menu and the sections of llms.txt.
# Paths are relative to target/site. With `repo_url`, each visitor's browser would ask GitHub for statistics.
site_description: A serverless event store and stream store on an object-store bucket
docs_dir: pages
site_dir: html
# Each page stays in its folder, so that relative paths in its HTML hold.
use_directory_urls: false
extra_css: [style.css]

theme:
  font: false
  logo: icon.svg
  favicon: icon.svg
  features:
    - content.action.copy
    - content.code.copy
    - content.tabs.link
    - navigation.footer
    - navigation.prune
    - navigation.tabs
    - navigation.tabs.sticky
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: lucide/sun, name: Switch to dark colours }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: lucide/moon, name: Switch to light colours }

markdown_extensions:
  - tables
  - sane_lists
  - pymdownx.betterem
  - pymdownx.escapeall
  - pymdownx.highlight: { pygments_lang_class: true }
  - pymdownx.blocks.tab: { alternate_style: true }
  - pymdownx.superfences:
      custom_fences: [{ name: mermaid, class: mermaid, format: pymdownx.superfences.fence_code_format }]
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub.
      slugify: { object: pymdownx.slugs.slugify, kwds: { case: lower } }

plugins:
  search: {}
  tags: {}
  llmstxt:
    full_output: llms-full.txt
  mkdocstrings:
    handlers:
      python:
        paths: [../../integrations/python]
        options:
          extensions: [../../site/python_reference.py]
          heading_level: 1
          show_root_heading: true
          show_root_full_path: false
          filters: ["!^_"]
          inherited_members: true
          merge_init_into_class: true
          separate_signature: true
          line_length: 80
          show_if_no_docstring: true
          show_signature_annotations: true
          show_overloads: false
          show_source: false
          signature_crossrefs: true
