#!/usr/bin/env bash
# Generates clients from docs/openapi.yaml with the commands of docs/other-languages.md, and runs them against a server.
#
# Usage: run.sh LEAT_BINARY
#
# It needs Python 3.11, a JDK 17 or newer, and micromamba. The generated code stays in target/generated-clients.
set -euo pipefail
leat=$(realpath "$1")
cd "$(dirname "$0")/../../.."

root=$PWD
tests=$root/tests/conformance/generated
target=$(realpath "${CARGO_TARGET_DIR:-target}")
generators=$target/tools/generators
go=$target/tools/go
PATH=$generators/bin:$go/bin:$PATH
export LEAT_TOKEN=root-token-of-the-generated-clients

install_tools() {
    if ! cmp -s "$tests/requirements.txt" "$generators/requirements.txt"; then
        rm -rf "$generators"
        python3 -m venv "$generators"
        "$generators/bin/pip" install --quiet --disable-pip-version-check --no-deps -r "$tests/requirements.txt"
        cp "$tests/requirements.txt" "$generators"
    fi
    [ -x "$go/bin/go" ] ||
        micromamba create --yes --quiet --prefix "$go" --override-channels --channel conda-forge go-nocgo=1.26.3
}

# Prints the page's block of code in a language.
sample() {
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" "$root/docs/other-languages.md" | sed '1d;$d'
}

generate() {
    ln -s "$root/docs" docs
    bash -ec "$(sample sh)" >generator.log
    openapi-python-client generate --path docs/openapi.yaml --meta none --output-path leat_client
}

start_server() {
    LEAT_ROOT_TOKEN=$LEAT_TOKEN "$leat" serve --store memory: --listen 127.0.0.1:0 --log warn,leat::audit=off \
        --webhook-hosts 127.0.0.1 >banner &
    server=$!
    trap 'kill "$server"' EXIT
    until LEAT_URL=$(grep -som 1 'http://127.0.0.1:[0-9]*' banner); do
        kill -0 "$server"
        sleep 0.1
    done
    export LEAT_URL
}

check_java() {
    local jar
    # The generator's archive has all libraries of the client, except for one annotation.
    jar=$(find "$generators/lib" -name '*.jar')
    echo 'package javax.annotation; public @interface Generated { String value(); String date(); String comments(); }' >Generated.java
    sample java >Bookings.java
    find leat-java/src/main -name '*.java' >sources
    javac -proc:none -cp "$jar" -d classes @sources Generated.java Bookings.java "$tests/Check.java"
    java -ea -cp "classes:$jar" Check
}

check_go() {
    printf 'module check\n\ngo 1.26\n' >go.mod
    cp "$tests/check.go" .
    GOPROXY=off GOTOOLCHAIN=local go run check.go
}

install_tools
rm -rf "$target/generated-clients"
mkdir "$target/generated-clients"
cd "$target/generated-clients"
generate
start_server
check_java
check_go
PYTHONPATH=. "$generators/bin/python" "$tests/check.py"
echo 'The clients for Java, Go and Python work.'
