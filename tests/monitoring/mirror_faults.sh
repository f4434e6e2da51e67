# shellcheck shell=bash
# The faults of a mirror, for alerts.sh. The source is a single broker. mirror_sources_dir is TEST_DIR.

at_source() { "$CLUSTER_BIN/milepost" "$@" --bootstrap "$SOURCE" >/dev/null; }
at_target() { "$CLUSTER_BIN/milepost" "$@" --bootstrap "$CLUSTER_BOOTSTRAP" >/dev/null; }

# Sets SOURCE and SOURCE_PID.
start_source() {
    local topic
    SOURCE=127.0.0.1:$(free_port 96)
    echo "bootstrap.servers=$SOURCE" >"$TEST_DIR/old.properties"
    "$CLUSTER_BIN/milepost" serve --data-dir "$TEST_DIR/source" --listen "$SOURCE" \
        --internal-listen "127.0.0.1:$(free_port 196)" >>"$CLUSTER_DIR/logs/source.log" 2>&1 &
    SOURCE_PID=$!
    eventually at_source topics list
    for topic in old-{trimmed,promoted,recreated}; do
        { at_source topics create "$topic" --partitions 1 && seq 5 | at_source write "$topic"; } || fail "writing to the source"
    done
    at_source groups reset old-readers --topic old-trimmed --to-earliest --execute || fail "committing at the source"
}

failing_mirror() {
    local topic
    start_source
    at_target mirror create old --topics 'old-.*' --groups '.*' || fail "creating the mirror"
    monitor wait-for 'milepost_mirror_topics{state="mirroring"} == 3' || fail "the topics are not copied"

    at_target mirror pause old || fail "pausing the mirror"
    # By then the fetchers have ended.
    monitor wait-for 'milepost_mirror_group_offsets_age_seconds > 8' || fail "the mirror does not pause"
    { seq 5 | at_source write old-trimmed && at_source topics trim old-trimmed --to-latest --execute &&
        at_target mirror resume old; } || fail "deleting records that are not copied"
    fires MilepostMirrorSkippedRecords

    { at_target mirror promote old --topics old-promoted --force && echo late | at_source write old-promoted &&
        at_source topics delete old-recreated && at_source topics create old-recreated &&
        at_target topics create old-taken && at_source topics create old-taken; } || fail "changing the topics"
    fires MilepostMirrorLateWrites MilepostMirrorTopicFailed MilepostMirrorHasProblems

    stop_processes "$SOURCE_PID"
    fires MilepostMirrorSourceUnreachable MilepostMirrorLags MilepostMirrorGroupOffsetsOld
    at_target mirror delete old || fail "deleting the mirror"
    for topic in old-{trimmed,promoted,recreated,taken}; do at_target topics delete "$topic" || fail "deleting $topic"; done
}
