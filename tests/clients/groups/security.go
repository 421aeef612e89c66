package main

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"strings"
)

type credentials struct {
	tls            *tls.Config
	user, password string
}

// loadCredentials reads the librdkafka settings that scripts/clients names in the environment; nil means plaintext.
func loadCredentials(mechanism string) *credentials {
	path := os.Getenv("SUITE_CONF")
	if path == "" {
		return nil
	}
	settings := map[string]string{}
	for line := range strings.SplitSeq(string(mustRead(path)), "\n") {
		key, value, _ := strings.Cut(line, "=")
		settings[key] = value
	}
	if settings["sasl.mechanism"] != mechanism {
		log.Fatalf("this member logs in with %s; set sasl.mechanism to that in %s", mechanism, path)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(mustRead(settings["ssl.ca.location"]))
	return &credentials{&tls.Config{RootCAs: roots}, settings["sasl.username"], settings["sasl.password"]}
}

func mustRead(path string) []byte {
	content, err := os.ReadFile(path)
	if err != nil {
		log.Fatal(err)
	}
	return content
}
