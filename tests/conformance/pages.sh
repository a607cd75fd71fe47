# Sourced by the scripts that `commands_in_pages.rs` makes of the pages. `$NOTES` is a folder for what they print.
set -e

# Ends everything that the page has started. After a failure, prints what the last commands have printed.
end() {
    local status=$?
    trap '' TERM
    kill 0
    wait
    [ $status = 0 ] || tail -n 50 "$NOTES/$line" >&2
    exit $status
}
trap end EXIT

if (exec 3<> /dev/tcp/127.0.0.1/4437) 2> /dev/null; then
    echo 'the pages use port 4437: stop the server that uses it' >&2
    exit 1
fi

(
    sleep 180
    echo 'the page takes too long' >&2
    kill 0
) &

# Names the line whose commands follow.
at() {
    line=$1
    echo "line $line" >&2
}

# Waits for a server that starts, and notes the status. It writes the whole line at once, because requests at the same time
# write to the same file.
curl() {
    local printed status=0
    {
        printed=$(command curl --no-progress-meter --retry 60 --retry-connrefused --retry-delay 1 \
            -w '%{stderr}answered %{http_code}\n' "$@" 2>&1 >&3 3>&-) || status=$?
    } 3>&1
    printf '%s\n' "$printed" >> "$NOTES/requests"
    return $status
}

# Ends processes of this page only, and waits for their end.
pkill() {
    command pkill -g 0 "$@"
    while pgrep -g 0 -x "${@: -1}" > /dev/null; do sleep 0.1; done
}

# Compares the status of all requests since the last call with a pattern.
answered() {
    local all
    all=$(sed -n 's/^answered //p' "$NOTES/requests" | xargs)
    if ! [[ $all =~ ^($1)$ ]]; then
        echo "the requests answered '$all' instead of '$1'" >&2
        exit 1
    fi
    : > "$NOTES/requests"
}

# Waits until a process in another terminal prints something, and checks that it continues to run.
started() {
    until [ -s "$NOTES/$line" ]; do sleep 0.1; done
    sleep 0.2
    kill -0 "$1"
}
: > "$NOTES/requests"
