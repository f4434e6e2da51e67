package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// rejectedToken is the only error for an invalid token: the client closes the connection before it gets an error code.
const rejectedToken = "unexpected data in oauth response"

// secured writes a record and reads it again, for tests/scenarios/secured_clients.sh, which describes the environment.
//
//	franz secured BOOTSTRAP TOPIC VALUE
func secured(bootstrap, topic, value string) error {
	options, err := security()
	if err != nil {
		return err
	}
	from := map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}
	options = append(options, kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumePartitions(from))
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), caseTimeMax)
	defer cancel()
	// While a record waits, the client repeats a failed authentication.
	if err := client.Ping(ctx); err != nil {
		return err
	}
	if err := client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr(); err != nil {
		return err
	}
	found := false
	for !found {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachRecord(func(record *kgo.Record) { found = found || string(record.Value) == value })
	}
	return nil
}

// security returns the options for the variables in the environment. Go itself reads SSL_CERT_FILE.
func security() ([]kgo.Opt, error) {
	var options []kgo.Opt
	if strings.HasSuffix(os.Getenv("SECURITY_PROTOCOL"), "SSL") {
		config := &tls.Config{}
		if file := os.Getenv("SSL_KEYSTORE"); file != "" {
			certificate, err := tls.LoadX509KeyPair(file, file)
			if err != nil {
				return nil, err
			}
			config.Certificates = []tls.Certificate{certificate}
		}
		options = append(options, kgo.DialTLSConfig(config))
	}
	user, password := os.Getenv("SASL_USERNAME"), os.Getenv("SASL_PASSWORD")
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         saslplain.Auth{User: user, Pass: password}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: user, Pass: password}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: user, Pass: password}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: os.Getenv("SASL_OAUTH_TOKEN")}.AsMechanism(),
	}
	if mechanism, exists := mechanisms[os.Getenv("SASL_MECHANISM")]; exists {
		options = append(options, kgo.SASL(mechanism))
	}
	return options, nil
}

func runSecured() {
	err := secured(os.Args[2], os.Args[3], os.Args[4])
	switch {
	case err == nil:
		fmt.Println("ok")
	case errors.Is(err, kerr.SaslAuthenticationFailed), strings.Contains(err.Error(), rejectedToken):
		fmt.Println("not authenticated")
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		fmt.Println("not authorized")
	default:
		fmt.Println("failed:", err)
	}
}
