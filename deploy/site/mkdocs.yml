# The manual as a website: `mkdocs serve -f deploy/site/mkdocs.yml`.
site_name: Convoy
site_description: Fault-tolerant distributed training for PyTorch
docs_dir: ../../docs
site_dir: ../../target/site
theme:
  name: readthedocs
  highlightjs: false
hooks:
  - hooks.py
strict: true
validation:
  anchors: warn
  omitted_files: warn
  unrecognized_links: warn
