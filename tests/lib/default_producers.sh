# shellcheck shell=bash
# Producers with the defaults of librdkafka, for scripts with faults that record no other history. `history run` has them
# anyway. To be sourced after test_cluster.sh.

DEFAULTS_HISTORY=$TEST_DIR/defaults.jsonl DEFAULTS_OUTPUT=$TEST_DIR/defaults.out

# Starts one producer in each zone, and returns after the first acknowledgement.
default_producers_start() { # ZONE,…
    build_rdkafka_cases || fail "building the default producers"
    rm -f "$DEFAULTS_HISTORY"
    "$RDKAFKA_HISTORY" run --only-defaults true --bootstrap "$CLUSTER_BOOTSTRAP" --zones "$1" --history "$DEFAULTS_HISTORY" \
        --records-per-second 20 >"$DEFAULTS_OUTPUT" 2>&1 &
    DEFAULTS_PID=$!
    local deadline=$((SECONDS + CLUSTER_READY_SECONDS_MAX))
    until grep -qsF '"f":"updated"}' "$DEFAULTS_HISTORY"; do
        { kill -0 "$DEFAULTS_PID" 2>/dev/null && [ "$SECONDS" -lt "$deadline" ]; } ||
            fail "the default producers did not start: $(cat "$DEFAULTS_OUTPUT")"
        sleep 0.1
    done
}

# Stops the producers, reads their topics in each zone, and checks the history.
default_producers_finish() { # [ARGUMENT OF `history check`…]
    { kill "$DEFAULTS_PID" && wait "$DEFAULTS_PID"; } || fail "the default producers: $(cat "$DEFAULTS_OUTPUT")"
    "$RDKAFKA_HISTORY" check --history "$DEFAULTS_HISTORY" "$@" >"$DEFAULTS_OUTPUT" 2>&1 ||
        fail "the history of the default producers: $(cat "$DEFAULTS_OUTPUT")"
    grep -E '^without idempotence|returned to clients' "$DEFAULTS_OUTPUT"
}
