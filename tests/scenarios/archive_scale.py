"""Runs a command, and prints its time, its peak memory and its requests to the S3 server of the tests.

usage: archive_scale.py S3_URL COMMAND…
"""

import json
import resource
import subprocess
import sys
import time
from collections import Counter
from urllib.request import urlopen


def store_requests(url):
    with urlopen(f"{url}/_milepost/stats") as response:
        return Counter(json.load(response)["requests"])


def main(url, *command):
    before, began = store_requests(url), time.monotonic()
    subprocess.run(command, check=True)
    seconds, usage = time.monotonic() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    requests = dict(store_requests(url) - before)
    print(f"{command[-1]}: {seconds:.1f} s, {usage.ru_utime + usage.ru_stime:.1f} CPU-s, {usage.ru_maxrss // 1000} MB, {requests}")


if __name__ == "__main__":
    main(*sys.argv[1:])
