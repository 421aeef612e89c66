"""The TLS and SASL settings that scripts/clients names in the environment; none for plaintext."""

import os
import ssl
from pathlib import Path


def librdkafka():
    path = os.environ.get("SUITE_CONF")
    return dict(line.split("=", 1) for line in Path(path).read_text().splitlines()) if path else {}


def keywords():
    """The same as arguments of kafka-python and aiokafka."""
    settings = librdkafka()
    if not settings:
        return {}
    return {
        "security_protocol": settings["security.protocol"],
        "ssl_context": ssl.create_default_context(cafile=settings["ssl.ca.location"]),
        "sasl_mechanism": settings["sasl.mechanism"],
        "sasl_plain_username": settings["sasl.username"],
        "sasl_plain_password": settings["sasl.password"],
    }
