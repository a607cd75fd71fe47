#!/usr/bin/env bash
# Causes incidents on servers and functions, and checks the alerts of a real Prometheus, the logs and the dashboard.
#
# Usage: run.sh LEAT_BINARY [INCIDENT...]
#
# It needs Python 3.11 and `openssl`. Without `prometheus` and `promtool` on the PATH, it unpacks them from the packages
# of Debian or Ubuntu, because an installation would start a service. The logs stay in target/monitoring.
# Run it on an idle machine, because a simulated store that stalls for 4 s raises alerts in the healthy stacks, too.
set -euo pipefail
leat=$(realpath "$1")
cd "$(dirname "$0")/../.."

target=$(realpath "${CARGO_TARGET_DIR:-target}")
tools=$target/tools/prometheus
PATH=$PATH:$tools/usr/bin

# Newer distributions have a package of its own for promtool.
for program in prometheus promtool; do
    if ! command -v "$program" >/dev/null; then
        mkdir -p "$tools"
        (cd "$tools" && apt-get download "$program" && dpkg --extract "$program"_*.deb . && rm "$program"_*.deb)
    fi
done

promtool check rules infra/prometheus/*.yaml
promtool test rules tests/monitoring/rules.yaml
rm -rf "$target/monitoring"
mkdir "$target/monitoring"
exec python3 -m tests.monitoring.check "$leat" "$target/monitoring" "${@:2}"
