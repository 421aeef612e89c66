"""confine.py PROFILE_TYPE UID GID COMMAND...: runs a command under seccomp and, if started by root, as that user."""

import json
import os
import sys
from pathlib import Path

import seccomp

kind, user, group, *command = sys.argv[1:]
profile = json.loads(Path("packaging/seccomp.json").read_text())
rules = seccomp.SyscallFilter(seccomp.ERRNO(profile["defaultErrnoRet"]))
for entry in profile["syscalls"]:
    args = [seccomp.Arg(a["index"], seccomp.MASKED_EQ, a["value"], a["valueTwo"]) for a in entry.get("args", [])]
    for name in entry["names"]:
        # Our profile without io_uring stands in for a runtime's default.
        is_allowed = "errnoRet" not in entry and (kind == "Localhost" or not name.startswith("io_uring"))
        if is_allowed and seccomp.resolve_syscall(seccomp.Arch.NATIVE, name) >= 0:
            rules.add_rule(seccomp.ALLOW, name, *args)
rules.load()
os.chdir("/")
identity = [f"--reuid={user}", f"--regid={group}", "--clear-groups"] if os.geteuid() == 0 else []
os.execv("/usr/bin/setpriv", ["setpriv", *identity, "--pdeathsig=KILL", *command])
