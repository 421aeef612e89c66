# Sourced after common.sh: certificates, users and settings for secured brokers on this machine. All files go into one directory.
# shellcheck shell=bash

# certificate DIR NAME OPTION...: writes NAME.pem and NAME.key.
certificate() {
    local output
    output=$(openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 365 -subj "/CN=$2" \
        -keyout "$1/$2.key" -out "$1/$2.pem" -addext subjectKeyIdentifier=hash "${@:3}" 2>&1) && return
    echo "cannot make a certificate, which takes OpenSSL 3: $output" >&2
    return 1
}

# secure_setup DIR: creates the directory, with a CA and the client settings of the superuser `admin`.
secure_setup() {
    need openssl openssl
    mkdir -m 700 "$1"
    certificate "$1" ca -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign
    client_settings "$1" admin SCRAM-SHA-256
}

# secure_broker DIR ID IP: writes a certificate and broker-ID.properties.
secure_broker() {
    certificate "$1" "broker-$2" -CA "$1/ca.pem" -CAkey "$1/ca.key" -addext authorityKeyIdentifier=keyid \
        -addext extendedKeyUsage=serverAuth,clientAuth -addext "subjectAltName=IP:$3,DNS:localhost,URI:urn:ringfence:broker:local:$2"
    cat >"$1/broker-$2.properties" <<END
listener.security.protocol.map=KAFKA:SASL_SSL,NATIVE:SASL_SSL,CONTROLLER:SSL,ADMIN:SASL_SSL
ssl.certificate.location=$1/broker-$2.pem
ssl.key.location=$1/broker-$2.key
ssl.truststore.location=$1/ca.pem
security.cluster.name=local
authorizer.class.name=StandardAuthorizer
super.users=User:admin
sasl.bootstrap.username=admin
sasl.bootstrap.password=$(<"$1/admin.password")
END
}

# client_settings DIR USER MECHANISM: writes a random USER.password, USER.properties for Java and USER.conf for librdkafka.
client_settings() {
    local password module=scram.ScramLoginModule
    [[ $3 != PLAIN ]] || module=plain.PlainLoginModule
    password=$(openssl rand -hex 16)
    echo "$password" >"$1/$2.password"
    cat >"$1/$2.properties" <<END
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=$1/ca.pem
sasl.mechanism=$3
sasl.jaas.config=org.apache.kafka.common.security.$module required username="$2" password="$password";
END
    cat >"$1/$2.conf" <<END
security.protocol=SASL_SSL
ssl.ca.location=$1/ca.pem
sasl.mechanism=$3
sasl.username=$2
sasl.password=$password
END
}
