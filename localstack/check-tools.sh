#!/usr/bin/env bash
# Deploys the examples of docs/operate/deploy-tools.md to MiniStack, with the real CDK and OpenTofu.
#
# Usage: check-tools.sh LEAT_BINARY
#
# It needs Python 3.11, Node 26 with npm, curl and micromamba. The other tools are installed below the target folder.
LEAT_BINARY=$(realpath "${1:?name the binary of Leat}") || exit
# shellcheck source=localstack/common.sh
. "$(dirname "$0")/common.sh"

environment ministack tests/support/ministack.txt "${PYTHON:-python3}"

pins=(opentofu=1.11.5 terraform-provider-aws=6.46.0 awscli=2.36.47 jq=1.8.2)
if [ "$(cat "$tools/opentofu/pins.txt" 2>/dev/null)" != "${pins[*]}" ]; then
    rm -rf "$tools/opentofu"
    micromamba create --yes --quiet --prefix "$tools/opentofu" --override-channels --channel conda-forge "${pins[@]}"
    echo "${pins[*]}" >"$tools/opentofu/pins.txt"
fi

cdk=tests/conformance/cdk
[ $cdk/node_modules -nt $cdk/package-lock.json ] || npm ci --prefix $cdk --ignore-scripts --loglevel error

export LEAT_BINARY PYTHONPATH=localstack
"$tools/ministack/bin/python" -B tests/conformance/python/deploy_tools.py "$tools/opentofu"
