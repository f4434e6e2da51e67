"""What all cases have in common: how to wait for a broker, and a client."""
import subprocess
import time
import urllib.error
import urllib.request

START_SECONDS_MAX = 60
RECORDS = [str(number) for number in range(1000)]


def run(*command, **options):
    """Runs a command, and returns its output. Raises an error with the output if it fails."""
    command = [str(word) for word in command]
    done = subprocess.run(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def is_ready(address="127.0.0.1", path="/ready", port=9292):
    try:
        return urllib.request.urlopen(f"http://{address}:{port}{path}", timeout=1).status == 200
    except (urllib.error.URLError, OSError):
        return False


def wait_until(condition, what):
    deadline = time.monotonic() + START_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"{what} within {START_SECONDS_MAX} s")
        time.sleep(0.01)


def start(command, condition=is_ready):
    """Calls `command`, and returns after how many milliseconds the broker was ready."""
    started = time.monotonic()
    command()
    wait_until(condition, "no broker was ready")
    return round((time.monotonic() - started) * 1000)


def read(bootstrap, topic="packages"):
    return run("timeout", "30", "kcat", "-b", bootstrap, "-C", "-t", topic, "-o", "beginning", "-e", "-q").split()


def write_and_read(bootstrap):
    run("timeout", "30", "kcat", "-b", bootstrap, "-P", "-t", "packages", input="\n".join(RECORDS) + "\n")
    assert read(bootstrap) == RECORDS, "the client reads other records than it wrote"
