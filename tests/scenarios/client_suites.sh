#!/usr/bin/env bash
# Runs the client suites against three brokers. Then records a history in every zone, sends invalid batches, and audits
# everything that was written.
#
#   tests/scenarios/client_suites.sh [SUITE…]      suites as in tests/clients/run.sh; all by default
#
# Settings: CLUSTER_CLASS (journal or auto), PROFILE=dev.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"

build_rdkafka_cases || fail "building the client"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
zones=
for n in 1 2 3; do zones+=${zones:+,}az$n=${CLUSTER_KAFKA[n]}; done

# Brokers without CPU time hold elections, and the cases expect none.
BROKERS=3 ZONES=$zones nice "$CLUSTER_ROOT/tests/clients/run.sh" "$CLUSTER_BOOTSTRAP" "$@" ||
    fail "a client suite"

"$RDKAFKA_HISTORY" self-test >/dev/null || fail "a rule of the history checker does not detect its violation"
"$RDKAFKA_HISTORY" run --bootstrap "$CLUSTER_BOOTSTRAP" --zones "$CLUSTER_ZONES" --history "$TEST_DIR/history.jsonl" \
    --seconds 30 || fail "recording the history"
"$RDKAFKA_HISTORY" check --history "$TEST_DIR/history.jsonl" || fail "checking the history"

python3 "$CLUSTER_ROOT/tests/scenarios/invalid_batches.py" "${CLUSTER_KAFKA[1]}" || fail "unexpected error codes"

check_journal_used
audit || fail "auditing the store"
for n in 1 2 3; do
    kill -0 "${CLUSTER_PIDS[n]}" 2>/dev/null || fail "broker $n exited unexpectedly"
done
