package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"os"
	"path/filepath"
	"time"
)

// CAFile returns the PEM file that clients must trust, if the cluster has TLS.
func (c *Cluster) CAFile() string { return filepath.Join(c.Dir, "ca.pem") }

// CertFile returns the certificate of all nodes, which is also valid for clients.
func (c *Cluster) CertFile() string { return filepath.Join(c.Dir, "node.pem") }

// KeyFile returns the private key of CertFile.
func (c *Cluster) KeyFile() string { return filepath.Join(c.Dir, "node.key") }

// ClientTLS returns the settings for a client; nil if clients use plaintext.
func (c *Cluster) ClientTLS() *tls.Config { return c.clientTLS.Clone() }

// secure creates the certificates that the options need. Its result returns the flags for them, for a node on the
// machine of that name, or on none.
func (c *Cluster) secure(options Options, host net.IP) (func(machine string) ([]string, error), error) {
	if !options.TLS && !options.PeerTLS {
		return func(string) ([]string, error) { return nil, nil }, nil
	}
	ca, caKey, err := Issue(c.CAFile(), &x509.Certificate{
		Subject: pkix.Name{CommonName: "ca"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, nil, nil)
	if err != nil {
		return nil, err
	}
	issue := func(certFile, keyFile string, addresses []net.IP, names ...string) (tls.Certificate, error) {
		cert, key, err := Issue(certFile, &x509.Certificate{
			Subject: pkix.Name{CommonName: "node"}, IPAddresses: addresses, DNSNames: names,
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		}, ca, caKey)
		if err != nil {
			return tls.Certificate{}, err
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		return tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: key}, errors.Join(err, writePEM(keyFile, "PRIVATE KEY", der))
	}
	shared, err := issue(c.CertFile(), c.KeyFile(), []net.IP{host}, "peer", XDSName)
	if err != nil {
		return nil, err
	}
	if options.TLS {
		c.clientTLS = &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{shared}}
		c.clientTLS.RootCAs.AddCert(ca)
	}

	return func(machine string) (flags []string, err error) {
		certFile, keyFile := c.CertFile(), c.KeyFile()
		if machine != "" {
			certFile, keyFile = filepath.Join(c.Dir, machine+".pem"), filepath.Join(c.Dir, machine+".key")
			_, err = issue(certFile, keyFile, nil, machine)
		}
		if options.TLS {
			flags = append(flags, "--tls-cert", certFile, "--tls-key", keyFile)
			if options.ClientCertificates {
				flags = append(flags, "--tls-client-ca", c.CAFile())
			}
		}
		if options.PeerTLS {
			flags = append(flags, "--peer-tls-cert", certFile, "--peer-tls-key", keyFile, "--peer-tls-ca", c.CAFile())
			if machine == "" {
				flags = append(flags, "--peer-tls-name", "peer")
			}
		}
		return flags, err
	}, nil
}

// Issue writes a certificate for a new key. Without a CA, the certificate signs itself.
func Issue(file string, template, ca *x509.Certificate, caKey *ecdsa.PrivateKey) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	if ca == nil {
		ca, caKey = template, key
	}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
	der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey)
	if err != nil {
		return nil, nil, err
	}
	certificate, err := x509.ParseCertificate(der)
	return certificate, key, errors.Join(err, writePEM(file, "CERTIFICATE", der))
}

func writePEM(file, kind string, der []byte) error {
	return os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
}
