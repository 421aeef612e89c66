"""Processes, loopback addresses and certificates of one run."""

import http.client
import os
import random
import subprocess
import time

TIMEOUT = 180
# With an address each, pods keep the chart's ports.
SUBNET = f"127.{random.randrange(128, 255)}.{os.getpid() % 256}"
addresses = {}


def address(name):
    return addresses.setdefault(name, f"{SUBNET}.{len(addresses) + 1}")


def run(*command, **options):
    done = subprocess.run(command, check=False, text=True, capture_output=True, timeout=TIMEOUT, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def spawn(command, log, **options):
    """The process dies with the thread that starts it."""
    with log.open("a") as output:
        options = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output} | options
        return subprocess.Popen(["/usr/bin/setpriv", "--pdeathsig=KILL", *command], **options)


def kill(process):
    process.kill()
    process.wait()


def until(what, condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.3)


def request(server, tls, timeout, *message):
    """Returns status and body; the status is 0 without a response."""
    if tls:
        connection = http.client.HTTPSConnection(server, timeout=timeout, context=tls)
    else:
        connection = http.client.HTTPConnection(server, timeout=timeout)
    try:
        connection.request(*message)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


def create_ca(directory):
    run("bash", "-ec", 'source scripts/lib/common.sh; source scripts/lib/secure.sh; secure_setup "$0"', directory)


def issue(directory, name, names):
    """Writes NAME.pem and NAME.key, and returns their texts."""
    options = ["-CA", directory / "ca.pem", "-CAkey", directory / "ca.key", "-addext", "authorityKeyIdentifier=keyid"]
    options += ["-addext", "extendedKeyUsage=serverAuth,clientAuth", "-addext", f"subjectAltName={names}"]
    run("bash", "-ec", 'source scripts/lib/secure.sh; certificate "$0" "$@"', directory, name, *options)
    return (directory / f"{name}.pem").read_text(), (directory / f"{name}.key").read_text()
