"""An OAuth identity provider on loopback. OpenSSL signs its tokens."""

import base64
import http.server
import json
import ssl
import subprocess
import threading
import time


def openssl(args, data=b""):
    return subprocess.run(["openssl", *args.split()], input=data, capture_output=True, check=True).stdout


def encode(data):
    return base64.urlsafe_b64encode(data if isinstance(data, bytes) else json.dumps(data).encode()).decode().rstrip("=")


class Key:
    def __init__(self, name, algorithm="RS256"):
        self.name, self.algorithm = name, algorithm
        kind = "RSA" if algorithm == "RS256" else "EC -pkeyopt ec_paramgen_curve:P-256"
        openssl(f"genpkey -algorithm {kind} -out {name}.key")
        der = openssl(f"pkey -in {name}.key -pubout -outform der")
        # As Java encodes an integer: with a sign byte, and with padding.
        rsa = {"kty": "RSA", "n": base64.b64encode(der[-262:-5]).decode(), "e": "AQAB"}
        curve = {"kty": "EC", "crv": "P-256", "x": encode(der[-64:-32]), "y": encode(der[-32:])}
        self.public = {"kid": name, "alg": algorithm, "use": "sig"} | (rsa if algorithm == "RS256" else curve)

    def token(self, seconds=600, header=None, **changes):
        claims = {"iss": "provider", "aud": ["other", "kafka"], "sub": "app", "exp": int(time.time()) + seconds} | changes
        header = {"alg": self.algorithm, "kid": self.name} | (header or {})
        signed = f"{encode(header)}.{encode({k: v for k, v in claims.items() if v is not None})}"
        signature = openssl(f"dgst -sha256 -sign {self.name}.key", signed.encode())
        if self.algorithm == "ES256":
            end = 4 + signature[3]
            signature = b"".join(part[-32:].rjust(32, b"\0") for part in (signature[4:end], signature[end + 2 :]))
        return f"{signed}.{encode(signature)}"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.is_up.wait()
        self.respond(200, {"keys": [{"kty": "unknown"}] + [key.public for key in self.server.keys]})

    def do_POST(self):
        is_grant = b"grant_type=client_credentials" in self.rfile.read(int(self.headers["Content-Length"]))
        if is_grant and base64.b64decode(self.headers["Authorization"].split()[1]) == b"app:secret":
            self.respond(200, {"access_token": self.server.keys[0].token(), "expires_in": 600})
        else:
            self.respond(401, {"error": "invalid_client"})

    def respond(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Provider(http.server.ThreadingHTTPServer):
    def __init__(self, keys, certificate=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.keys, self.is_up = keys, threading.Event()
        self.is_up.set()
        self.url = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server_port}/oauth"
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(f"{certificate}.crt", f"{certificate}.key")
            self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()
