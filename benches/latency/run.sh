#!/usr/bin/env bash
# Another name for `benches/sustained/run.sh latency`.
exec "$(dirname "${BASH_SOURCE[0]}")/../sustained/run.sh" latency "$@"
