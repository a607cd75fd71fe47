#!/usr/bin/env bash
# Generates clients from docs/openapi.yaml with the commands of docs/events/other-languages.md, and runs them against a server.
# It does the same with the commands and programs of the last release, which are in tests/compatibility/generated.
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
work=$target/generated-clients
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
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" "$root/docs/events/other-languages.md" | sed '1d;$d'
}

# Puts the commands and programs of this checkout into a folder, in the form in which a release freezes them.
collect_programs() {
    mkdir -p "$1/leat-go"
    printf '#!/bin/sh\n%s\n' "$(sample sh)" >"$1/generate.sh"
    sample java >"$1/Bookings.java"
    sample go | sed 's|example.com/app/|check/|' >"$1/bookings.go"
    cp "$root/examples/commands/Commands.java" "$tests"/*.{java,go} "$tests/check.py" "$1"
    cp "$root/examples/commands/commands.go" "$1/leat-go"
}

generate() {
    ln -s "$root/docs" docs
    sh -e generate.sh >generator.log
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
    # The generator's archive has all libraries of the client, except for one annotation.
    CLASSPATH=classes:$(find "$generators/lib" -name '*.jar')
    export CLASSPATH
    echo 'package javax.annotation; public @interface Generated { String value(); String date(); String comments(); }' >Generated.java
    find leat-java/src/main -name '*.java' >sources
    javac -proc:none -encoding UTF-8 -d classes @sources ./*.java
    java -ea Check
}

check_go() {
    local program
    printf 'module check\n\ngo 1.26\n' >go.mod
    for program in *.go; do
        GOPROXY=off GOTOOLCHAIN=local go build "$program"
    done
    ./check
}

# Builds and runs the programs of the first folder in the second one. Their server runs until the subshell ends.
check_programs() {
    cp -R "$1" "$2"
    cd "$2"
    generate
    start_server
    check_java
    check_go
    "$generators/bin/python" check.py
}

install_tools
rm -rf "$work"
collect_programs "$work/programs"
(
    check_programs "$work/programs" "$work/current"
    python3 "$tests/test_commands.py"
)
(check_programs "$root/tests/compatibility/generated" "$work/released")
echo 'The clients for Java, Go and Python work, also with the programs of the last release.'
