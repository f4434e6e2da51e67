# shellcheck shell=bash
# Part of stored_cluster.sh: the changed replication factors of format level 4.

record_level_4() {
    create widened --replication-factor 1 && append widened 1 100
    milepost topics alter widened --replication-factor 3 || fail "raising a replication factor"
    create narrowed --replication-factor 3 && append narrowed 1 100
    milepost topics alter narrowed --replication-factor 2 || fail "lowering a replication factor"
}

check_level_4() {
    eventually has_records widened 100
    eventually has_records narrowed 100
    eventually prints ' narrowed 1 2 .* widened 1 3 ' topics list
}
