#!/usr/bin/env bash
# Another name for `benches/sustained/run.sh direct-reads`.
exec "$(dirname "${BASH_SOURCE[0]}")/../sustained/run.sh" direct-reads "$@"
