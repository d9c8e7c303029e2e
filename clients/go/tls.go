// The security of connections. Certificate files are read for each handshake, so they can be rotated.
//
// A tls.Config cannot do that for the CAs unless it turns off Go's own verification.

package quorate

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
)

// TLSFiles names PEM files. They are read again for each new connection, so replacing them needs no
// restart. While they are missing or do not match, the last valid ones stay in use.
type TLSFiles struct {
	// CA has the CAs to trust.
	CA string
	// Cert and Key are the client's certificate and its key, for nodes that require one.
	Cert, Key string
}

// newSecurity returns nil if the options have no TLS.
func newSecurity(o Options, log *slog.Logger) (credentials.TransportCredentials, error) {
	files := o.TLSFiles
	switch {
	case (files.Cert == "") != (files.Key == "") || files.Cert != "" && files.CA == "":
		return nil, errors.New("a client certificate needs tls_client_cert, tls_client_key and tls_ca")
	case files.CA == "" && o.TLS == nil:
		return nil, nil
	case files.CA == "":
		return credentials.NewTLS(o.TLS), nil
	}
	// The program may change its directory later.
	for _, path := range []*string{&files.CA, &files.Cert, &files.Key} {
		if *path != "" {
			absolute, err := filepath.Abs(*path)
			if err != nil {
				return nil, err
			}
			*path = absolute
		}
	}
	base := cmp.Or(o.TLS.Clone(), &tls.Config{})
	r := &reloadingTLS{TransportCredentials: credentials.NewTLS(base), base: base, files: files, log: log}
	return r, r.load()
}

// reloadingTLS makes each handshake with the current files.
type reloadingTLS struct {
	credentials.TransportCredentials
	base  *tls.Config
	files TLSFiles
	log   *slog.Logger
	valid atomic.Pointer[tls.Config]
}

func (r *reloadingTLS) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if err := r.load(); err != nil {
		r.log.Warn("new certificates are invalid, keeping the old ones", "error", err)
	}
	return credentials.NewTLS(r.valid.Load()).ClientHandshake(ctx, authority, conn)
}

func (r *reloadingTLS) Clone() credentials.TransportCredentials { return r }

func (r *reloadingTLS) load() error {
	pem, err := os.ReadFile(r.files.CA)
	if err != nil {
		return err
	}
	config := r.base.Clone()
	if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(pem) {
		return fmt.Errorf("%s has no certificate in PEM format", r.files.CA)
	}
	if r.files.Cert != "" {
		pair, err := tls.LoadX509KeyPair(r.files.Cert, r.files.Key)
		if err != nil {
			return err
		}
		config.Certificates = []tls.Certificate{pair}
	}
	r.valid.Store(config)
	return nil
}
