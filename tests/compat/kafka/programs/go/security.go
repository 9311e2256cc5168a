package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func init() {
	for _, name := range os.Args {
		if strings.HasPrefix(name, "security-") {
			scenarios = append(scenarios, scenario{name, func(ctx context.Context) { secured(ctx, name) }})
		}
	}
}

func secured(ctx context.Context, name string) {
	var login struct {
		Topic, Token string
		Settings     map[string]string
	}
	check(json.Unmarshal(must(os.ReadFile(filepath.Join(os.Getenv("KAFKA_LOGINS"), name+".json"))), &login))
	settings := login.Settings
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(settings["ssl.ca.location"])))
	if own := settings["ssl.certificate.location"]; own != "" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(own, own))}
	}
	options := []kgo.Opt{kgo.SeedBrokers(settings["bootstrap.servers"]), kgo.DialTLSConfig(config)}
	user := scram.Auth{User: settings["sasl.username"], Pass: settings["sasl.password"]}
	switch settings["sasl.mechanism"] {
	case "PLAIN":
		options = append(options, kgo.SASL(plain.Auth{User: user.User, Pass: user.Pass}.AsMechanism()))
	case "SCRAM-SHA-256":
		options = append(options, kgo.SASL(user.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		options = append(options, kgo.SASL(user.AsSha512Mechanism()))
	case "OAUTHBEARER":
		options = append(options, kgo.SASL(oauth.Auth{Token: login.Token}.AsMechanism()))
	}
	sender := client(options...)
	defer sender.Close()
	send(ctx, sender, login.Topic, 3)
	reader := client(append(options, kgo.ConsumerGroup(login.Topic), kgo.ConsumeTopics(login.Topic))...)
	defer reader.Close()
	same(values(receive(ctx, reader, 3)), numbers(0, 3), "records")
}
