package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

// secured writes a record and reads it again, for tests/scenarios/secured_clients.sh, which describes the environment.
//
//	sarama secured BOOTSTRAP TOPIC VALUE
func secured(bootstrap, topic, value string) error {
	c := &cluster{seeds: strings.Split(bootstrap, ","), kafka: sarama.MaxVersion}
	config := c.config()
	if err := secure(config); err != nil {
		return err
	}
	producer, err := sarama.NewSyncProducer(c.seeds, config)
	if err != nil {
		return err
	}
	defer producer.Close()
	_, offset, err := producer.SendMessage(messages(topic, 0, []string{value})[0])
	if err != nil {
		return err
	}
	read, err := c.read(config, topic, offset, 1)
	if err != nil {
		return err
	}
	return expect("record", read[0], value)
}

// secure applies the variables in the environment. Go itself reads SSL_CERT_FILE.
func secure(config *sarama.Config) error {
	protocol, mechanism := os.Getenv("SECURITY_PROTOCOL"), os.Getenv("SASL_MECHANISM")
	config.Net.TLS.Enable = strings.HasSuffix(protocol, "SSL")
	config.Net.TLS.Config = &tls.Config{}
	if file := os.Getenv("SSL_KEYSTORE"); file != "" {
		certificate, err := tls.LoadX509KeyPair(file, file)
		if err != nil {
			return err
		}
		config.Net.TLS.Config.Certificates = []tls.Certificate{certificate}
	}
	config.Net.SASL.Enable = mechanism != ""
	config.Net.SASL.Version = sarama.SASLHandshakeV1
	config.Net.SASL.Mechanism = sarama.SASLMechanism(mechanism)
	config.Net.SASL.User, config.Net.SASL.Password = os.Getenv("SASL_USERNAME"), os.Getenv("SASL_PASSWORD")
	config.Net.SASL.TokenProvider = accessToken(os.Getenv("SASL_OAUTH_TOKEN"))
	hash := scram.SHA256
	if mechanism == sarama.SASLTypeSCRAMSHA512 {
		hash = scram.SHA512
	}
	config.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &scramClient{hash: hash} }
	return nil
}

// accessToken is the token for all connections with OAUTHBEARER.
type accessToken string

func (t accessToken) Token() (*sarama.AccessToken, error) {
	return &sarama.AccessToken{Token: string(t)}, nil
}

// scramClient is the implementation of SCRAM from Sarama's example.
type scramClient struct {
	*scram.ClientConversation
	hash scram.HashGeneratorFcn
}

func (c *scramClient) Begin(user, password, authorization string) error {
	client, err := c.hash.NewClient(user, password, authorization)
	if err == nil {
		c.ClientConversation = client.NewConversation()
	}
	return err
}

func runSecured() {
	err := secured(os.Args[2], os.Args[3], os.Args[4])
	switch {
	case err == nil:
		fmt.Println("ok")
	case errors.Is(err, sarama.ErrSASLAuthenticationFailed):
		fmt.Println("not authenticated")
	case errors.Is(err, sarama.ErrTopicAuthorizationFailed):
		fmt.Println("not authorized")
	default:
		fmt.Println("failed:", err)
	}
}
