#!/usr/bin/env bash
# franz-go's own tests: the client (pkg/kgo) and the admin client (pkg/kadm).
set -u
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# Builds the tests of a Go module. The module's source in the registry includes them.
module_tests() { # NAME MODULE@VERSION PACKAGE
    local copy=$CONFORMANCE_BUILD/$1 source
    [ -x "$copy.test" ] && return
    source=$(go mod download -json "$2" | python3 -c 'import json, sys; print(json.load(sys.stdin)["Dir"])') || return
    rm -rf "$copy" && cp -r "$source" "$copy" && chmod -R u+w "$copy" || return
    (cd "$copy" && GOFLAGS=-mod=mod go test -p 1 -c -o "$copy.test" "$3")
}

# The tests open files relative to the directory of their package.
go_test() { # PROGRAM DIR TEST
    local output=$CONFORMANCE_LOGS/$3.output code
    (cd "$2" && timeout -k 5 "$SECONDS_MAX" "$1" -test.v -test.count 1 -test.run "^$3\$" >"$output" 2>&1)
    code=$?
    # The output contains the full client log; the reason of a failure is at the end.
    tail -n 5000 "$output"
    [ "$code" -eq 0 ] || return "$code"
    ! grep -q "^--- SKIP: $3 " "$output" || return 77
}

go_tests() { # NAME DIR
    local test
    for test in $("$CONFORMANCE_BUILD/$1.test" -test.list '^Test'); do
        try "$1.$test" go_test "$CONFORMANCE_BUILD/$1.test" "$2" "$test"
    done
}

SECONDS_MAX=${TEST_SECONDS_MAX:-600}
module_tests kgo github.com/twmb/franz-go@v1.22.5 ./pkg/kgo || fail "building kgo's tests"
module_tests kadm github.com/twmb/franz-go/pkg/kadm@v1.20.1 . || fail "building kadm's tests"
[ -z "${BUILD_ONLY:-}" ] || exit 0
quick kgo.TestPing kgo.TestProcessHooks kgo.TestIssue325 kgo.TestConsumeRegex kgo.TestIssue337 kgo.TestAddRemovePartitions \
    kgo.TestIssue648 kgo.TestIssue865 kgo.TestClient_Produce kgo.TestClient_ProduceLargeMessages kgo.TestGroupSimple \
    kgo.TestLookbackMilli kgo.TestIssueFetchLargerThanBrokerMaxReadBytes \
    kgo.TestSCRAMAuth kgo.TestSCRAMAuthBadCredentials
listen_with_sasl
begin franz-go 3 0
create_sasl_user
export KGO_TEST_SCRAM_SEEDS=${LISTENER[SASL_PLAINTEXT]} KGO_TEST_SCRAM=alice:secret
export KGO_SEEDS=$CLUSTER_BOOTSTRAP KGO_TEST_RECORDS=${RECORDS:-50000} KGO_LOG_LEVEL=${KGO_LOG_LEVEL:-info}
go_tests kgo "$CONFORMANCE_BUILD/kgo/pkg/kgo"
go_tests kadm "$CONFORMANCE_BUILD/kadm"
end
