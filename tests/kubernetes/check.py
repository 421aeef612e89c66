"""The checks of scripts/kubernetes. Prints a line for each."""

import json
import os
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from control_plane import ControlPlane, helm
from kubelet import create_nodes
from load import Load
from release import CHART, Release
from rendered import advertised, broker, is_ready, render

IMAGES = "--set=image=ringfence:test,etcd.image=etcd:test"
OTHER_VALUES = "--set=volumes.count=2,volumes.storageClass=nvme,onePerNode=false,recoverMetadata=true,tls.secret=tls,tls.clusterName=a"
NODE_PORTS = "--set=external.type=NodePort,external.allowAnonymous=true"
BALANCERS = "--set=external.type=LoadBalancer,external.allowAnonymous=true,external.host=b$(RINGFENCE_NODE_ID).test,external.port=443"
MONITOR = "--set=serviceMonitor.enabled=true,serviceMonitor.loginSecret=login,tls.secret=tls,tls.clusterName=a,tls.sasl=true,etcd.allowPlaintext=true"
MIRROR = "--set=mirror.enabled=true,mirror.source=kafka:9092"
MIRROR_LOGINS = "--set=mirror.sourceSecret=theirs,mirror.targetSecret=ours"
BAD_VALUES = {
    "image=": "image is not set",
    "etcd.image=": "there is no etcd",
    "etcd.endpoints={http://etcd:2379}": "is not HOST:PORT",
    "replica=3": "replica",
    "rack=shelf": "zone",
    "volumes.count=0": "count",
    "tls.sasl=true": "set tls.secret",
    "tls.secret=tls": "set tls.clusterName",
    "tls.secret=tls,tls.clusterName=a,tls.sasl=true": "set etcd.tlsSecret",
    r"config.node\.id=1": "the chart sets node.id",
    r"config.etcd\.password=x": "envSecret",
    r"config.remote\.storage\.options=region=a\,secret_access_key=x": "envSecret",
    "config.log.level=debug": "one key",
    r"podLabels.app\.kubernetes\.io/name=x": "another label",
    "replaceClaims={/data/1}": "not a broker's claim",
    "replaceClaims={data-1-release-name-0}": "not a broker's claim",
    "replaceClaims={data-0-release-name-0}": "all claims",
    "external.type=NodePort": "allowAnonymous",
    "external.type=NodePort,external.host=kafka:9094": "not a host name",
    "external.type=NodePort,external.sourceRanges={10.0.0.0/8}": "only a LoadBalancer",
    "external.type=NodePort,external.port=null": "reset-then-reuse",
    r"external.type=NodePort,config.listener\.security\.protocol\.map=KAFKA:SSL": "add the listener",
    "external.type=LoadBalancer,external.host=kafka": "a name of its own",
    "serviceMonitor.enabled=true,tls.secret=tls,tls.sasl=true": "loginSecret",
    "mirror.enabled=true": "set mirror.source",
    "mirror.enabled=true,mirror.source=SSL://kafka:9092": "without a scheme",
    "mirror.topic=a": "topic",
    "mirror.enabled=true,mirror.source=kafka:9092,tls.secret=tls,tls.sasl=true": "mirror.targetSecret",
    r"mirror.enabled=true,mirror.source=kafka:9092,tls.secret=tls,config.ssl\.client\.auth=required": "mirror.targetSecret",
}
passed = []


def check(name, holds):
    assert holds, name
    passed.append(name)
    print("ok", name)


def refusal(action, *arguments, **options):
    try:
        action(*arguments, **options)
    except AssertionError as error:
        return str(error).partition("): ")[2]
    return ""


def lint(work):
    for values in ([IMAGES], [IMAGES, OTHER_VALUES], [IMAGES, BALANCERS, MONITOR], [IMAGES, MONITOR, MIRROR, MIRROR_LOGINS]):
        check("helm lint passes", " 0 chart(s) failed" in helm(work, "lint", "--strict", CHART, *values))
    check("each volume is a log directory", "/data/0,/data/1\n" in helm(work, "template", CHART, IMAGES, OTHER_VALUES))
    for value, cause in BAD_VALUES.items():
        check(f"{value} is refused", cause in refusal(helm, work, "template", CHART, IMAGES, "--set", value))
    check_manifests(work)
    check_mirror(work)


def check_manifests(work):
    older = "--set=external=null,serviceMonitor=null,podLabels=null,priorityClassName=null,replaceClaims=null,mirror=null"
    check("the values of chart 0.1 suffice", render(work, IMAGES, older) == render(work, IMAGES))
    manifests = render(work, IMAGES, NODE_PORTS, MONITOR, "--set=podLabels.team=a,priorityClassName=high")
    for name in ("rf", "rf-etcd"):
        spec = manifests["StatefulSet", name]["spec"]
        labels, selector = spec["template"]["metadata"]["labels"], spec["selector"]["matchLabels"]
        check(f"{name}: pod labels stay out of the selector", labels == selector | {"team": "a"} != selector)
        check(f"{name}: has the priority class", spec["template"]["spec"]["priorityClassName"] == "high")
    selector = manifests["ServiceMonitor", "rf"]["spec"]["selector"]["matchLabels"].items()
    scraped = [name for (kind, name), it in manifests.items() if kind == "Service" and selector <= it["metadata"]["labels"].items()]
    check("each broker is scraped once", scraped == ["rf"])
    service = manifests["Service", "rf-2-external"]["spec"]
    check("a node port leads to one broker", (service["selector"]["apps.kubernetes.io/pod-index"], service["ports"][0]["nodePort"]) == ("2", 31092))
    variables = manifests["StatefulSet", "rf"]["spec"]["template"]["spec"]["containers"][0]["env"]
    check("a trusted link to etcd reaches the brokers", {"name": "RINGFENCE_ETCD_PLAINTEXT_ALLOWED", "value": "true"} in variables)
    check("outside clients must log in too", "EXTERNAL:SASL_SSL" in manifests["ConfigMap", "rf"]["data"]["ringfence.toml"])


def check_mirror(work):
    base = [IMAGES, NODE_PORTS, MONITOR, MIRROR_LOGINS]
    others, manifests = render(work, *base), render(work, *base, MIRROR)
    check("a mirror changes nothing else", all(manifests[key] == it for key, it in others.items()))
    labels = manifests["Deployment", "rf-mirror"]["spec"]["template"]["metadata"]["labels"].items()
    selectors = {key: it["spec"]["selector"] for key, it in manifests.items() if "selector" in it.get("spec", {})}
    selecting = {key for key, it in selectors.items() if it.get("matchLabels", it).items() <= labels}
    check("only its own objects select the mirror", selecting == {(kind, "rf-mirror") for kind in ("Deployment", "Service", "ServiceMonitor")})
    job = manifests["ServiceMonitor", "rf-mirror"]["spec"]["endpoints"][0]["relabelings"][0]["replacement"]
    check("the alerts recognize the mirror's job", job.startswith("ringfence-mirror"))
    for mode, values, files in [
        ("plaintext", [], []),
        ("TLS", [OTHER_VALUES], ["/config"]),
        ("logins", [MONITOR, MIRROR_LOGINS], ["/secrets/source", "/secrets/target"]),
    ]:
        pod = render(work, IMAGES, MIRROR, "--set=mirror.topics={a.*},mirror.extraArgs={--access}", *values)["Deployment", "rf-mirror"]["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        volumes = {it["name"]: it for it in pod.get("volumes", [])}
        mounts = {it["mountPath"]: volumes[it["name"]] for it in container.get("volumeMounts", [])}
        named = [it["value"].removesuffix("/client.properties") for it in container["env"] if it["name"].endswith("_CONFIG")]
        check(f"{mode}: the mirror has its arguments", container["command"][-2:] == ["--topics=a.*", "--access"])
        check(f"{mode}: the mirror has its client properties", named == files and set(files) <= set(mounts))
        if values:
            check(f"{mode}: the mirror has no broker's key", [it["key"] for it in mounts["/secrets/tls"]["secret"]["items"]] == ["ca.pem"])


def single_pod(work):
    base = [IMAGES, "--set=volumes.count=2"]
    for volume in "01":
        (work / "data" / volume).mkdir(parents=True)
    for values, outside in {NODE_PORTS: "127.0.0.7:31092", BALANCERS: "b2.test:443"}.items():
        with broker(work, render(work, *base, values), 2) as ip:
            check(f"only outside clients are sent to {outside}", [advertised(ip, 9092), advertised(ip, 9094)] == [f"{ip}:9092", outside])
    shutil.rmtree(work / "data/1")
    (work / "data/1").mkdir()
    for node in (1, 2):
        manifests = render(work, *base, f"--set=replaceClaims={{data-1-rf-{node}}}")
        with broker(work, manifests, 2) as ip:
            check(f"the claim of broker {node} is replaced only there", is_ready(ip) == (node == 2))
    check("replacing a claim starts no rollout", manifests["StatefulSet", "rf"] == render(work, *base)["StatefulSet", "rf"])


def install(release):
    release.apply()
    if release.is_secure:
        release.kubelet.held.add("etcd")
        release.kubelet.until("a broker names etcd", lambda: (it := release.broker(0)) and it.readiness.has_said("etcd"))
        check("a broker is alive before etcd starts", release.broker(0).liveness.get()[0] == 200)
        release.kubelet.held.clear()
    release.wait_ready()
    pod = release.broker(0)
    racks = {it["node"]: it["rack"] for it in json.loads(pod.ringfence("cluster status --json"))["brokers"]}
    check("ids and racks come from the pods", racks == {node: f"{release.values['rack']}-{node}" for node in range(3)})
    if release.is_secure:
        check("the bootstrap user logs in", "admin" in pod.ringfence(f"users list --command-config {release.api.pki}/admin.properties"))
    pod.ringfence("topics create t --partitions 6 --replication-factor 3 --config min.insync.replicas=2")
    pod.ringfence("cluster wait")


def check_records(release, count, when):
    release.broker(0).ringfence("cluster wait")
    numbers = sorted(map(int, release.broker(0).ringfence(f"consume t --follow --max {count}").split()))
    check(f"all {count} records are there {when}", count > 0 and numbers == list(range(count)))


def rolling_restart(release):
    old, history = release.brokers(), release.isr_history()
    load = Load(old[0], "t")
    release.apply(config=release.values["config"] | {"log.retention.ms": "30d"})
    release.kubelet.until("broker 2 stops", lambda: not release.broker(2))
    release.kubelet.held.add("broker")
    backlog = load.sent + 2000
    release.kubelet.until("it has a backlog", lambda: load.sent > backlog)
    release.kubelet.held.clear()
    release.kubelet.until(
        "its probe keeps failing",
        lambda: (it := release.broker(2)) and sum("outside the ISR" in body for body in it.readiness.bodies) >= 3,
    )
    check("the rollout waits for a broker that is catching up", not any(it.kill_at for it in old[:2]))
    check("the disruption budget refuses an eviction meanwhile", release.evict(0) == 429)
    old[0].ringfence("reassign --throttle 1GB")
    release.wait_ready(replacing=old)
    old.append(release.broker(1))
    release.kubelet.until("an eviction is allowed", lambda: release.evict(1) == 201)
    release.wait_ready(replacing=old)
    count = load.finish()
    check("each broker stopped cleanly", all(it.process.returncode == 0 for it in old))
    check("no ISR fell below its minimum", history.sizes() == {2, 3})
    check_records(release, count, "after the rolling restart")
    return count


def scale(release):
    before = release.brokers()
    release.apply(replicas=4)
    release.wait_ready()
    first, last = release.broker(0), release.broker(3)
    first.ringfence("cluster rebalance --execute --wait")
    check("a new broker gets replicas", json.loads(first.ringfence("cluster status --json"))["brokers"][3]["replicas"] > 0)
    check("scaling down needs a decommission", "decommission 3" in refusal(release.apply, replicas=3))
    first.ringfence("cluster decommission 3 --wait")
    release.kubelet.until("its probe says so", lambda: last.readiness.has_said("decommissioned"))
    check("a decommissioned pod stays alive", last.liveness.get()[0] == 200 and last.restarts == 0)
    release.apply(replicas=3)
    release.kubelet.until("its pod is gone", lambda: not release.broker(3))
    check("scaling restarted no other broker", release.brokers() == before and last.process.returncode == 0)


def operate(release):
    print("#", release.namespace)
    install(release)
    count = rolling_restart(release)
    scale(release)
    release.kubelet.kill_all()
    release.wait_ready()
    check_records(release, count, "after scaling and a crash of all pods")
    release.kubelet.kill_all()


def run_releases(work, names):
    # The pods' user may be unable to read the checkout.
    work.chmod(0o711)
    (work / "bin").mkdir()
    for program in ("ringfence", "etcd"):
        shutil.copy(shutil.which(program), work / "bin")
    if os.geteuid() != 0:
        print("skipped: running pods as the chart's user: that needs root")
    with ExitStack() as cleanup:
        api = ControlPlane(work, cleanup)
        create_nodes(api)
        for name, values in {"defaults": [IMAGES], "variants": [IMAGES, OTHER_VALUES, NODE_PORTS, MIRROR], "balancers": [IMAGES, BALANCERS]}.items():
            check(f"the API server accepts the {name}", "STATUS: deployed" in helm(work, "install", name, CHART, *values))
        for name in names:
            operate(Release(api, name))


def main(parts):
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        try:
            if "lint" in parts:
                lint(work)
            if "pod" in parts:
                single_pod(work)
            if names := sorted(parts - {"lint", "pod"}):
                run_releases(work, names)
        except BaseException:
            for log in sorted(work.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-12:], sep="\n", file=sys.stderr)
            raise
    print(f"test result: ok. {len(passed)} passed; 0 failed;")


main(set(sys.argv[1:]))
