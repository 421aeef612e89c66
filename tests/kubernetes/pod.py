"""A pod as a process. Only its host names, listen address and mount paths differ from its specification."""

import base64
import json
import os
import re
import sys
import time
from pathlib import Path

from host import address, kill, request, run, spawn


class Probe:
    def __init__(self, pod, kind, passes):
        self.pod, self.spec = pod, pod.container.get(kind)
        self.passes, self.streak, self.due, self.bodies = passes or not self.spec, 0, 0, []

    def get(self):
        target = self.spec["httpGet"]
        port = next(it["containerPort"] for it in self.pod.container["ports"] if it["name"] == target["port"])
        tls = self.pod.api.tls if target["scheme"] == "HTTPS" else None
        return request(f"{self.pod.ip}:{port}", tls, self.spec["timeoutSeconds"], "GET", target["path"])

    def poll(self):
        if self.spec and time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            status, body = self.get()
            self.bodies.append(body)
            self.streak = 0 if (status == 200) == self.passes else self.streak + 1
            if self.streak >= self.spec["failureThreshold" if self.passes else "successThreshold"]:
                self.passes, self.streak = not self.passes, 0
        return self.passes

    def has_said(self, text):
        return any(text in body for body in self.bodies)


class Pod:
    def __init__(self, api, manifest):
        self.api, self.metadata, self.spec = api, manifest["metadata"], manifest["spec"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        (self.container,) = self.spec["containers"]
        self.ip = address(f"{self.name}.{self.spec['subdomain']}.{self.namespace}")
        self.log = api.work / f"{self.namespace}-{self.name}.log"
        self.mount_volumes()
        self.env = self.environment()
        self.restarts, self.is_ready, self.kill_at = 0, None, None
        self.start()

    def read(self, kind, name, optional=False):
        status, text = self.api.send("GET", f"/api/v1/namespaces/{self.namespace}/{kind}/{name}")
        assert status == 200 or optional, text
        data = json.loads(text).get("data", {})
        return {key: base64.b64decode(it).decode() if kind == "secrets" else self.localize(it) for key, it in data.items()}

    def localize(self, text):
        text = re.sub(r"([-\w.]+)\.svc\.cluster\.local", lambda match: address(match[1]), text)
        text = re.sub("|".join(self.mounts), lambda match: str(self.mounts[match[0]]), text)
        return text.replace("0.0.0.0", self.ip)

    def mount_volumes(self):
        by_name = {it["name"]: it for it in self.spec["volumes"]}
        volumes = {it["mountPath"]: by_name[it["name"]] for it in self.container["volumeMounts"]}
        self.mounts = {path: self.directory(volume) for path, volume in volumes.items()}
        for path, volume in volumes.items():
            if source := volume.get("secret"):
                self.write(self.mounts[path], self.read("secrets", source["secretName"]), source["defaultMode"])
            elif source := volume.get("configMap"):
                self.write(self.mounts[path], self.read("configmaps", source["name"]), source["defaultMode"])

    def directory(self, volume):
        name = volume.get("persistentVolumeClaim", {}).get("claimName", f"{self.metadata['uid']}-{volume['name']}")
        directory = self.api.work / f"{self.namespace}-{name}"
        directory.mkdir(exist_ok=True)
        if os.geteuid() == 0:
            os.chown(directory, 0, self.spec["securityContext"]["fsGroup"])
        directory.chmod(0o2770)
        return directory

    @staticmethod
    def write(directory, files, mode):
        for name, text in files.items():
            (directory / name).write_text(text)
            (directory / name).chmod(mode)

    def environment(self):
        image = Path("Dockerfile").read_text().splitlines()
        env = dict(line[4:].split("=", 1) for line in image if line.startswith("ENV "))
        for source in self.container.get("envFrom", []):
            ((kind, reference),) = source.items()
            env |= self.read("secrets" if kind == "secretRef" else "configmaps", **reference)
        fields = {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        fields |= {"metadata.name": self.name, "spec.nodeName": self.spec["nodeName"]}
        for variable in self.container["env"]:
            if "value" in variable:
                env[variable["name"]] = self.expand(variable["value"], env)
            else:
                env[variable["name"]] = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")
        return env | {"PATH": str(self.api.work / "bin")}

    def expand(self, text, env):
        return self.localize(re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text))

    def start(self):
        context = self.spec["securityContext"] | self.container["securityContext"]
        confine = [sys.executable, Path(__file__).with_name("confine.py"), context["seccompProfile"]["type"]]
        confine += [str(context["runAsUser"]), str(context["runAsGroup"])]
        command = [self.expand(word, self.env) for word in self.container["command"]]
        self.process = spawn(confine + command, self.log, env=self.env)
        self.startup = Probe(self, "startupProbe", passes=False)
        self.liveness = Probe(self, "livenessProbe", passes=True)
        self.readiness = Probe(self, "readinessProbe", passes=False)

    def supervise(self):
        """Restarts the process if it has ended or is stuck. Returns whether it is ready."""
        if self.process.poll() is not None or (self.startup.passes and not self.liveness.poll()):
            kill(self.process)
            self.restarts += 1
            assert self.restarts < 4, f"{self.name} keeps restarting"
            self.start()
        return (self.startup.passes or self.startup.poll()) and self.readiness.poll()

    def terminate(self):
        """Returns whether the process has ended."""
        if not self.kill_at:
            self.kill_at = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            self.process.terminate()
        assert time.monotonic() < self.kill_at, f"{self.name} outlasts its grace period"
        return self.process.poll() is not None

    def ringfence(self, command, **options):
        """Like `kubectl exec`."""
        return run("ringfence", *command.split(), env=self.env, **options)
