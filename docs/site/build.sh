#!/usr/bin/env bash
# Builds the documentation as a static site in target/site. Fails if a link, an anchor or an image is broken, or if a
# page is missing in the navigation of mkdocs.yml.
#
#   docs/site/build.sh            open target/site/index.html afterwards
#   docs/site/build.sh serve      serves the site on http://127.0.0.1:8000, and rebuilds it when a page changes
#
# Needs Python 3, and installs MkDocs in target/mkdocs.
set -eu
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
TARGET_DIR=${CARGO_TARGET_DIR:-$(cd "$HERE/../.." && pwd)/target}
MKDOCS=$TARGET_DIR/mkdocs

if ! cmp -s "$HERE/requirements.txt" "$MKDOCS/installed"; then
    python3 -m venv "$MKDOCS"
    "$MKDOCS/bin/pip" install --quiet --disable-pip-version-check --requirement "$HERE/requirements.txt"
    cp "$HERE/requirements.txt" "$MKDOCS/installed"
fi
export PYTHONDONTWRITEBYTECODE=1 NO_MKDOCS_2_WARNING=1
[ "${1:-}" != serve ] || exec "$MKDOCS/bin/mkdocs" serve --config-file "$HERE/mkdocs.yml"
"$MKDOCS/bin/mkdocs" build --strict --config-file "$HERE/mkdocs.yml" --site-dir "$TARGET_DIR/site"
