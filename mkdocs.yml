# The web site of the manual. `make site` copies the pages into `docs_dir` and builds it.
site_name: Holdfast
docs_dir: pages
# Each page becomes PAGE.html, so a link to any other file needs no rewriting.
use_directory_urls: false
theme:
  # Debian 12's copies of the built-in themes lack scripts that their pages load.
  name: material
  # The fonts would be loaded from another site.
  font: false
nav:
  - Overview: README.md
  - Start:
      - docs/evaluate.md
      - docs/install.md
      - docs/migrate.md
      - docs/asterisk.md
      - docs/portsip.md
      - docs/freeswitch.md
      - docs/kamailio.md
  - Operate:
      - docs/emergency.md
      - docs/operations.md
      - docs/upgrades.md
      - docs/monitoring.md
      - docs/backup.md
      - docs/recordings.md
      - docs/troubleshooting.md
  - Understand:
      - docs/failover.md
      - docs/units.md
      - docs/networks.md
      - docs/security.md
      - docs/benchmarks.md
      - docs/glossary.md
  - Reference:
      - docs/cli.md
      - docs/configuration.md
      - docs/problems.md
      - docs/status.md
      - docs/releases.md
  - Develop:
      - docs/internals/README.md
      - CONTRIBUTING.md
