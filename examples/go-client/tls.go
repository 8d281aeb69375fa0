package client

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// TLS holds the paths of PEM files. With the zero value, the client connects in plaintext.
type TLS struct {
	// CA is the CA of the nodes' certificates.
	CA string
	// Cert and Key are the client's certificate and its private key, if the nodes require one.
	Cert, Key string
}

func (files TLS) dialOption() (grpc.DialOption, error) {
	if files == (TLS{}) {
		return grpc.WithInsecure(), nil
	}
	if files.CA == "" || (files.Cert == "") != (files.Key == "") {
		return nil, errors.New("a client certificate requires its key, and the CA of the nodes")
	}
	ca, err := os.ReadFile(files.CA)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("%s contains no certificate in PEM format", files.CA)
	}
	if files.Cert != "" {
		certificate, err := tls.LoadX509KeyPair(files.Cert, files.Key)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return grpc.WithTransportCredentials(credentials.NewTLS(config)), nil
}
