"""Unpacks what scripts/package built and runs it without root, under the seccomp profile. Prints a line per check."""

import errno
import json
import os
import socket
import subprocess
import tempfile
from pathlib import Path
from string import Template

import seccomp
import yaml

PROFILE = json.loads(Path("packaging/seccomp.json").read_text())
USER = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}
passed = []


def check(name, holds):
    assert holds, name
    passed.append(name)
    print("ok", name)


def run(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, timeout=300, **options).stdout


def confine():
    # As Docker 20.10 loads it, which ignores defaultErrnoRet.
    rules = seccomp.SyscallFilter(seccomp.ERRNO(errno.EPERM))
    for group in PROFILE["syscalls"]:
        action = seccomp.ERRNO(group["errnoRet"]) if "errnoRet" in group else seccomp.ALLOW
        args = [seccomp.Arg(a["index"], seccomp.MASKED_EQ, a["value"], a["valueTwo"]) for a in group.get("args", [])]
        for name in group["names"]:
            # Container runtimes also skip the calls that an architecture lacks.
            if seccomp.resolve_syscall(seccomp.Arch.NATIVE, name) >= 0:
                rules.add_rule(action, name, *args)
    rules.load()


def round_trip(name, program, config, work, env):
    state = work / f"{name}-state"
    state.mkdir()
    state.chmod(0o777)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(state / "notify"))
        (state / "notify").chmod(0o777)
        systemd.settimeout(120)
        ports = [f"--{listener}=127.0.0.1:0" for listener in ("native", "kafka", "admin", "control")]
        command = [program, "serve", "--config", config, "--data-dir", state / "data", "--cores=1", "--journal-bytes=64MiB"]
        env = env | {"NOTIFY_SOCKET": str(state / "notify")}
        broker = subprocess.Popen(command + ports, env=env, cwd=work, preexec_fn=confine, stdout=subprocess.PIPE, text=True, **USER)  # noqa: PLW1509 (no threads)
        try:
            check(f"{name}: notifies readiness", b"READY=1" in systemd.recv(100))
            address = broker.stdout.readline().split("native ")[1].split(",")[0]
            client = {"env": {"RINGFENCE_BOOTSTRAP": address}, "cwd": work, **USER}
            run(program, "topics", "create", "t", **client)
            run(program, "produce", "t", input="hello\n", **client)
            check(f"{name}: produces and consumes", run(program, "consume", "t", **client) == "hello\n")
            broker.terminate()
            check(f"{name}: stops cleanly", broker.wait(120) == 0)
        finally:
            broker.kill()
            broker.wait()


def check_tree(name, prefix):
    wanted = ["bin/ringfence-bench", "share/man/man1/ringfence-serve.1*", "share/bash-completion/completions/ringfence"]
    wanted += ["share/man/man1/ringfence-mirror-run.1*"]
    wanted += ["share/ringfence/monitoring/alerts.yml", "share/ringfence/monitoring/dashboard.json"]
    wanted += ["share/doc/ringfence/docs/troubleshooting.md", "share/doc/ringfence/docs/reference/alerts.md"]
    check(f"{name}: has its files", all(any(prefix.glob(path)) for path in wanted))
    check(f"{name}: is stripped", ".debug_line" not in run("readelf", "-S", prefix / "bin/ringfence"))
    for unit in (prefix / "lib/systemd/system" / it for it in ("ringfence.service", "ringfence-mirror.service")):
        unit.write_text(unit.read_text().replace("/usr/local/", "/usr/").replace("/usr/", f"{prefix}/"))
        complaints = run("systemd-analyze", "verify", "--man=no", unit, stderr=subprocess.STDOUT)
        check(f"{name}: systemd accepts {unit.name}", "ringfence" not in complaints)


def assignments(text):
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line and not line.startswith("#"))


def check_restarts(program, work):
    """Runs the unit's command with faults that need an operator, and with some that may pass."""
    unit = assignments(Path("packaging/ringfence.service").read_text())
    check("unit: a boot does not wait for it, and a shutdown does", (unit["DefaultDependencies"], unit["Before"]) == ("no", "shutdown.target"))
    check("unit: no path means another than outside it", "PrivateTmp" not in unit and unit["ProtectHome"] == "read-only")
    config = work / "wrong.properties"
    flags = f"--data-dir={work}/restarts --cores=1 --journal-bytes=64MiB"
    _, *arguments = unit["ExecStart"].replace("/etc/ringfence/ringfence.toml", str(config)).replace("$SERVE_FLAGS", flags).split()
    with socket.create_server(("127.0.0.1", 0)) as busy:
        for setting, cause, restarts in [
            ("log.retension.ms=1", "unknown setting", False),
            ("listeners=KAFKA://127.0.0.1", "HOST:PORT", False),
            # The resolver rejects an empty label without asking a server.
            ("listeners=KAFKA://late..invalid:9092", "resolves", True),
            (f"listeners=ADMIN://127.0.0.1:{busy.getsockname()[1]}", "cannot listen", True),
        ]:
            config.write_text(setting)
            done = subprocess.run([program, *arguments], check=False, text=True, capture_output=True, timeout=300, env={})
            statuses = ["1"] if restarts else unit["RestartPreventExitStatus"].split()
            check(f"unit: {'restarts' if restarts else 'stops'} with {setting}", cause in done.stderr and str(done.returncode) in statuses)


def check_mirror(program, settings):
    """Runs the mirror's command with the settings as shipped, and with their examples and a source that is down."""
    unit = assignments(Path("packaging/ringfence-mirror.service").read_text())
    gives_up = unit["Restart"] != "always" or unit["StartLimitIntervalSec"] != "0" or "RestartPreventExitStatus" in unit
    check("mirror: systemd never gives up on it", not gives_up)
    defaults = assignments(unit["Environment"]) | assignments(settings)
    check("mirror: its metrics are for this host", defaults["MIRROR_METRICS_LISTEN"].startswith("127.0.0.1:"))
    examples = assignments(settings.replace("\n#", "\n"))
    usage = run(program, "mirror", "run", "--help", env={})
    check("mirror: each example is a variable that is read", all(f" {it}=]" in usage or it in unit["ExecStart"] for it in examples))
    # A port that is bound but does not listen refuses connections.
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        down = {"RINGFENCE_MIRROR_SOURCE": address, "MIRROR_FLAGS": examples["MIRROR_FLAGS"]}
        for name, variables, cause, status in [("without a source", {}, "--source", 2), ("while its source is down", down, address, 1)]:
            env = defaults | {"RINGFENCE_BOOTSTRAP": address, "MIRROR_FLAGS": ""} | variables
            _, *arguments = Template(unit["ExecStart"]).substitute(env).split()
            done = subprocess.run([program, *arguments], check=False, text=True, capture_output=True, timeout=300, env=env)
            check(f"mirror: says why it exits {name}", cause in done.stderr and done.returncode == status)


def container_environment():
    lines = Path("Dockerfile").read_text().splitlines()
    env = dict(line[4:].split("=", 1) for line in lines if line.startswith("ENV "))
    env |= yaml.safe_load(Path("packaging/compose.yaml").read_text())["x-settings"]
    # The name of etcd resolves only inside the containers.
    return env | {"RINGFENCE_METADATA_STORE": "embedded"}


with tempfile.TemporaryDirectory() as folder:
    work = Path(folder)
    work.chmod(0o755)
    run("dpkg-deb", "--extract", *Path("target/dist").glob("*.deb"), work / "deb")
    run("tar", "-xf", *Path("target/dist").glob("*.tar.gz"), "-C", work)
    (tar,) = work.glob("ringfence-*")
    check_tree("deb", work / "deb/usr")
    check_tree("tar", tar)
    config = work / "deb/etc/ringfence/ringfence.toml"
    check("deb: only the broker's group can read the configuration", config.stat().st_mode & 0o777 == 0o640)
    if USER:
        # What postinst does.
        os.chown(config, 0, USER["group"])
    check_restarts(tar / "bin/ringfence", work)
    kept = run("dpkg-deb", "--info", *Path("target/dist").glob("*.deb"), "conffiles").split()
    check("deb: an upgrade keeps the settings", kept == ["/etc/ringfence/ringfence.toml", "/etc/ringfence/mirror.env"])
    settings = (work / "deb/etc/ringfence/mirror.env").read_text()
    check("tar: has the mirror's settings", (tar / "share/ringfence/mirror.env").read_text() == settings)
    check_mirror(tar / "bin/ringfence", settings)
    round_trip("deb", work / "deb/usr/bin/ringfence", config, work, {})
    round_trip("tar", tar / "bin/ringfence", tar / "share/ringfence/ringfence.toml", work, container_environment())
print(f"test result: ok. {len(passed)} passed; 0 failed;")
