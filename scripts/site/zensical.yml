# Zensical's configuration; build.py appends the navigation. The site loads nothing from other hosts.
site_name: nodegate
site_description: Load balancer and API firewall for blockchain nodes
theme:
  font: false
  icon:
    logo: lucide/network
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/moon, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/sun, name: Switch to light mode}
plugins:
  - search
  - offline
extra:
  polyfills: [assets/iframe-worker.js]
extra_css: [assets/site.css]
# Only syntax that GitHub renders too.
markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences
