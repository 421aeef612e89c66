"""Tokens, JKS stores and principal mapping: check.py RINGFENCE CLIENTS_DIR PORT PORT PORT PORT [CLIENT]..."""

import json
import os
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import confluent_kafka
from provider import Key, Provider, openssl

RINGFENCE, HOME = sys.argv[1:3]
NATIVE, KAFKA, ADMIN, MUTUAL = (f"127.0.0.1:{port}" for port in sys.argv[3:7])
OAUTH = "sasl.oauthbearer"
JAVA = "org.apache.kafka.common.security.oauthbearer.OAuthBearer"
LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"}


def check(name, holds, found=""):
    print(f"ok {name}" if holds else f"not ok {name}: {found!r}", flush=True)


def properties(name, settings):
    Path(name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return name


def run(*command):
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def make_stores():
    new = "req -x509 -config /dev/null -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    openssl(f"{new} -subj /CN=ca -keyout ca.key -out ca.crt -addext basicConstraints=critical,CA:TRUE")
    for name, subject in {"host": "/CN=host", "app": "/OU=shop/CN=APP", "guest": "/OU=shop/CN=guest"}.items():
        openssl(f"{new} -subj {subject} -CA ca.crt -CAkey ca.key -keyout {name}.key -out {name}.crt -addext subjectAltName=IP:127.0.0.1")
    openssl("req -x509 -noenc -newkey rsa:2048 -subj /CN=own -keyout own.key -out own.crt -addext subjectAltName=IP:127.0.0.1")
    openssl("pkcs12 -export -name host -in host.crt -inkey host.key -passout pass:source -out host.p12")
    convert = "-importkeystore -srckeystore host.p12 -srcstorepass source -srcalias host -destkeystore host.jks"
    for args in (
        f"{convert} -deststoretype JKS -deststorepass for-store -destkeypass for-key",
        "-importcert -noprompt -file ca.crt -keystore ca.jks -storetype JKS -storepass for-trust",
    ):
        run("keytool", "-J-XX:TieredStopAtLevel=1", *args.split()).check_returncode()


def start_broker(keys):
    Path("keys.json").write_text(json.dumps({"keys": [keys.keys[0].public]}))
    settings = {
        "listeners": f"NATIVE://{NATIVE},KAFKA://{KAFKA},ADMIN://{ADMIN},MUTUAL://{MUTUAL}",
        "listener.security.protocol.map": "NATIVE:SASL_PLAINTEXT,KAFKA:SASL_PLAINTEXT,ADMIN:SASL_PLAINTEXT,MUTUAL:SSL",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "listener.name.kafka.oauthbearer.sasl.jaas.config": f"{JAVA}LoginModule required;",
        "listener.name.kafka.oauthbearer.sasl.server.callback.handler.class": f"{JAVA}ValidatorCallbackHandler",
        f"listener.name.kafka.oauthbearer.{OAUTH}.jwks.endpoint.url": keys.url,
        "listener.name.kafka.connections.max.reauth.ms": 2000,
        f"{OAUTH}.jwks.endpoint.url": Path("keys.json").resolve().as_uri(),
        f"{OAUTH}.expected.issuer": "provider",
        f"{OAUTH}.expected.audience": "kafka",
        "ssl.keystore.location": "host.jks",
        "ssl.keystore.password": "for-store",
        "ssl.key.password": "for-key",
        "ssl.truststore.location": "ca.jks",
        "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:^CN=(.*?),OU=shop$/$1/L",
        "authorizer.class.name": "StandardAuthorizer",
        "super.users": "User:app",
        "log.journal.bytes": "64MiB",
    }
    command = [RINGFENCE, "serve", "--data-dir", "data", "--pretend-cores=8", "--config", properties("server.properties", settings)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | {"SSL_CERT_FILE": "ca.crt"})


def connect(address=KAFKA):
    return socket.create_connection(tuple(address.split(":")), 60)


def call(connection, api, version, body):
    """The response's body, which is empty after a disconnect."""
    try:
        connection.sendall(struct.pack(">ihhih", len(body) + 10, api, version, 0, 0) + body)
        stream = connection.makefile("rb")
        return stream.read(int.from_bytes(stream.read(4), "big"))[4:]
    except (ConnectionError, ssl.SSLError):
        return b""


def log_in(connection, token, acts_as=""):
    message = f"n,{acts_as},\x01auth=Bearer {token}\x01\x01".encode()
    call(connection, 17, 1, b"\0\x0bOAUTHBEARER")
    return call(connection, 36, 1, struct.pack(">i", len(message)) + message)


def admits(token):
    return log_in(connect(), token).startswith(b"\0\0")


def check_tokens(key, foreign):
    check("valid", any(admits(key.token()) for _ in range(20)))
    check("skew", admits(key.token(-2)) and admits(key.token(nbf=int(time.time()) + 20)))
    check("large", admits(key.token(roles=["r" * 20] * 1000)))
    for name, token, cause in [
        ("algorithm", key.token(header={"alg": "ES512"}), b"such as ES512"),
        ("unsigned", key.token(header={"alg": "none"}).rsplit(".", 1)[0] + ".", b"not a JWT"),
        ("symmetric", key.token(header={"alg": "HS256"}), b"not a JWT"),
        ("opaque", "word", b"not a JWT"),
        ("foreign", foreign.token(), b"not signed"),
        ("forged", foreign.token(header={"kid": key.name}), b"not signed"),
        ("expired", key.token(-60), b"expired"),
        ("endless", key.token(exp=None), b"no claim exp"),
        ("early", key.token(nbf=int(time.time()) + 300), b"not valid yet"),
        ("issuer", key.token(iss="other"), b"issuer"),
        ("no-issuer", key.token(iss=None), b"issuer"),
        ("audience", key.token(aud="other"), b"audience"),
        ("no-audience", key.token(aud=None), b"audience"),
        ("no-subject", key.token(sub=""), b"no user"),
    ]:
        response = log_in(connect(), token)
        check(f"refuses/{name}", response.startswith(b"\0\x3a") and cause in response, response)
    check("refuses/other-id", b"authorization id" in log_in(connect(), key.token(), "a=root"))
    renewed, lapsed = connect(), connect()
    log_in(renewed, key.token())
    check("refuses/renewal-by-other", b"same user" in log_in(renewed, key.token(sub="other")))
    time.sleep(int.from_bytes(log_in(lapsed, key.token())[-8:], "big") / 1000)
    check("lapses", not call(lapsed, 18, 0, b""))
    request = urllib.request.Request(f"http://{ADMIN}/metrics", headers={"Authorization": f"Bearer {key.token()}"})
    check("http", b"ringfence_" in urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).read())


def produce_with_librdkafka(settings):
    results = []
    producer = confluent_kafka.Producer(settings | {"bootstrap.servers": KAFKA, f"{OAUTH}.method": "oidc"})
    for _ in range(10):
        producer.produce("t", b"a", on_delivery=lambda error, _: results.append(error))
        producer.flush(30)
        time.sleep(0.3)
    check("confluent", results == [None] * 10, results)


def check_clients(provider):
    """Each Kafka client produces for longer than a login lasts."""
    url = f"{OAUTH}.token.endpoint.url"
    common = LOGIN | {url: provider.url}
    librdkafka = common | {f"{OAUTH}.client.id": "app", f"{OAUTH}.client.secret": "secret"}
    java = common | {
        "sasl.jaas.config": f'{JAVA}LoginModule required clientId="app" clientSecret="secret";',
        "sasl.login.callback.handler.class": f"{JAVA}LoginCallbackHandler",
    }
    Path("token").write_text(provider.keys[0].token() + "\n")
    for name, settings, command, error in [
        ("librdkafka-names", librdkafka, "topics create t", ""),
        ("java-names", java, "topics describe t", ""),
        ("file", LOGIN | {url: "file:token"}, "topics describe t", ""),
        ("self-signed", librdkafka | {url: Provider(provider.keys, "own").url, "https.ca.location": "own.crt"}, "topics list", ""),
        ("wrong-secret", librdkafka | {f"{OAUTH}.client.secret": "guess"}, "topics list", "invalid_client"),
    ]:
        done = run(RINGFENCE, *command.split(), "--bootstrap", NATIVE, "--command-config", properties("client", settings))
        check(f"cli/{name}", done.returncode == bool(error) and error in done.stderr, done.stderr)
    produce_with_librdkafka(librdkafka)
    tool = f"org.apache.kafka.tools.VerifiableProducer --topic t --max-messages 50 --throughput 10 --bootstrap-server {KAFKA}"
    jvm = ["java", "-XX:TieredStopAtLevel=1", f"-Dorg.apache.kafka.{OAUTH}.allowed.urls={provider.url}", "-cp", f"{HOME}/java/lib/*"]
    done = run(*jvm, *tool.split(), "--command-config", properties("client", java | {"retries": 100}))
    check("java", '"acked":50' in done.stdout, done.stdout[-300:] + done.stderr[-300:])
    if "franz-go" in sys.argv[7:]:
        done = run(f"{HOME}/go/bearer", KAFKA, provider.url)
        check("franz-go", done.returncode == 0, done.stderr)


def check_proxy(provider):
    """The provider also stands in for the proxy, because it ignores the target of a request."""
    login = LOGIN | {f"{OAUTH}.client.id": "app", f"{OAUTH}.client.secret": "secret"}
    for name, url, proxy in [
        ("proxy", "http://provider.localhost:1/oauth", f"127.0.0.1:{provider.server_port}"),
        ("no-proxy-for-loopback", provider.url, KAFKA),
    ]:
        file = properties("client", login | {f"{OAUTH}.token.endpoint.url": url})
        done = run("env", "-i", f"HTTP_PROXY=http://{proxy}", RINGFENCE, "topics", "list", "--bootstrap", NATIVE, "--command-config", file)
        check(f"cli/{name}", done.returncode == 0, done.stderr)


def check_watching(key):
    """`top` prints every two seconds, so its third report comes after the first token's expiry."""
    Path("token").write_text(key.token(3))
    file = properties("client", LOGIN | {f"{OAUTH}.token.endpoint.url": "file:token"})
    command = [RINGFENCE, "top", "--watch", "--by", "user", "--bootstrap", NATIVE, "--command-config", file]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as top:
        lines = [top.stdout.readline()]
        Path("renewed").write_text(key.token())
        Path("renewed").replace("token")
        while lines[-1] and sum("connection(s)" in line for line in lines) < 3:
            lines.append(top.stdout.readline())
        top.kill()
    check("cli/top", lines[-1] and not lines[-1].startswith("0 "), lines)


def check_certificates():
    def topics(name):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations("ca.crt")
        context.load_cert_chain(f"{name}.crt", f"{name}.key")
        return call(context.wrap_socket(connect(MUTUAL), server_hostname="127.0.0.1"), 3, 0, bytes(4))

    check("mapping/superuser", b"\0\0\0\x01t" in topics("app"))
    check("mapping/other-user", topics("guest").endswith(bytes(4)))
    check("mapping/no-rule", not topics("host"))


def check_rotation(provider, foreign):
    old, new = provider.keys[0], Key("new", "ES256")
    provider.keys = [new]
    check("new-key", any(admits(new.token()) for _ in range(20)))
    check("withdrawn-key", not admits(old.token()))
    provider.is_up.clear()
    check("hung-provider", not log_in(connect(), foreign.token()) and admits(new.token()))
    provider.keys = []
    provider.is_up.set()
    check("broken-provider", not admits(foreign.token()) and admits(new.token()))


def main():
    make_stores()
    key, foreign = Key("first"), Key("foreign")
    keys = Provider([key], "host")
    with start_broker(keys) as broker:
        try:
            assert b"ready" in broker.stdout.readline()
            check_tokens(key, foreign)
            check_clients(Provider([key]))
            check_proxy(Provider([key]))
            check_watching(key)
            check_certificates()
            check_rotation(keys, foreign)
        finally:
            broker.kill()


with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    main()
