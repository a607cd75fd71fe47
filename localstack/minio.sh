#!/usr/bin/env bash
# Leat on MinIO; its data stays in target/minio. Without a `minio` on PATH, micromamba installs one from conda-forge.
#
#   localstack/minio.sh [FLAGS]    serve, with flags of `leat serve` such as --listen; MINIO_PORT replaces the port 9000
#   localstack/minio.sh program    print the path of MinIO, for the tests
# shellcheck source=localstack/common.sh
. "$(dirname "$0")/common.sh"

version=2025.01.20.14.49.07
PATH=$PATH:$tools/minio-$version/bin
if ! command -v minio >/dev/null; then
    if ! command -v micromamba >/dev/null; then
        printf 'This needs minio on PATH, or micromamba to install it.\n' >&2
        exit 1
    fi
    printf 'installing MinIO\n' >&2
    micromamba create --yes --quiet --prefix "$tools/minio-$version" --override-channels --channel conda-forge \
        "minio-server=$version" >&2
fi
if [ "${1:-serve}" = program ]; then
    command -v minio
    exit
fi
[ "${1:-}" != serve ] || shift

address=127.0.0.1:${MINIO_PORT:-9000}
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret AWS_REGION=us-east-1
unset AWS_SESSION_TOKEN
cargo build --locked
MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_UPDATE=off MINIO_BROWSER=off \
    minio server --quiet --address "$address" --certs-dir "$target/minio/certs" "$target/minio/data" &
server=$!
await "http://$address/minio/health/cluster"
"$target/debug/leat" setup --store "http://$address/leat/leat"
"$target/debug/leat" serve --store "http://$address/leat/leat" "$@" &
serving=$!
wait "$serving"
