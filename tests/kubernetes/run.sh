#!/usr/bin/env bash
# Gives infra/kubernetes.yaml to a real kube-apiserver, and runs Leat with the arguments of the admitted pods.
#
# Usage: run.sh LEAT_BINARY
#
# It needs Linux with IPv6 on the loopback interface, Python 3.11, openssl and micromamba. The logs stay in
# target/kubernetes.
set -euo pipefail
leat=$(realpath "$1")
cd "$(dirname "$0")/../.."

target=$(realpath "${CARGO_TARGET_DIR:-target}")
etcd=3.4.16
kubernetes=1.34.3
tools=$target/tools/kubernetes-$kubernetes-etcd-$etcd
if [ ! -x "$tools/bin/kube-apiserver" ]; then
    micromamba create --yes --quiet --prefix "$tools" --override-channels --channel conda-forge \
        "etcd=$etcd" "kubernetes-server=$kubernetes" "kubernetes-client=$kubernetes"
fi

rm -rf "$target/kubernetes"
mkdir "$target/kubernetes"
PATH=$tools/bin:$PATH exec python3 -m tests.kubernetes.check "$leat" "$target/kubernetes"
