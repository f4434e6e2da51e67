"""The programs that `build_clients` of lib.sh has built."""

import os
import sys
from pathlib import Path

JAVA, PYTHON, HERE = ["java", "-Xmx256m", "-Dlog4j2.level=WARN"], [sys.executable, "-B"], Path(__file__).parent
# Members of groups, and the protocols that they have.
CLIENTS = {
    "java": ([*JAVA, "Members"], ["classic", "consumer"]),
    "librdkafka": ([*PYTHON, HERE / "members.py"], ["classic", "consumer"]),
    "franz": ([os.environ["FRANZ"]], ["classic"]),
}
WRITERS = {"java": [*JAVA, "Writer"], "librdkafka": [*PYTHON, HERE / "writer.py"], "franz": [os.environ["FRANZ"], "write"]}
