// Package controlplane starts Kubernetes' control plane from the programs in KUBERNETES_PROGRAMS. It calls the API as
// plain JSON, because Kubernetes' own client takes minutes to compile.
package controlplane

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

// Refusal is a response with an error code.
type Refusal struct {
	Code int
	body string
}

func (r Refusal) Error() string { return fmt.Sprintf("%d: %s", r.Code, r.body) }

// HasCode reports whether an error is a Refusal with this code.
func HasCode(err error, code int) bool {
	var r Refusal
	return errors.As(err, &r) && r.Code == code
}

// The API server creates its own certificate, and listens only on loopback.
var web = http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}}

// Plane has the files and the address of a control plane. Its programs end with the test.
type Plane struct {
	// Address is the API server's HOST:PORT.
	Address    string
	dir, token string
}

// New creates the keys and an administrator. It starts no program.
func New(t *testing.T) *Plane {
	p := &Plane{rig.Address(t), rig.Dir(t), rand.Text()}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	for name, text := range map[string]string{
		"accounts.key": string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})),
		"tokens.csv":   p.token + ",admin,1,system:masters\n",
		"kubeconfig": fmt.Sprintf(`apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: "https://%s", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: %q}}]
`, p.Address, p.token),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600))
	}
	return p
}

// Kubeconfig returns the file with the administrator's credentials.
func (p *Plane) Kubeconfig() string { return filepath.Join(p.dir, "kubeconfig") }

func (p *Plane) start(t *testing.T, program string, flags ...string) *rig.Process {
	command := exec.Command(filepath.Join(os.Getenv("KUBERNETES_PROGRAMS"), program), flags...)
	command.Dir = p.dir
	return rig.Start(t, command)
}

// StartAPIServer starts an API server on the etcd URLs in store, and waits until it serves.
func (p *Plane) StartAPIServer(t *testing.T, store []string, flags ...string) *rig.Process {
	server := p.LaunchAPIServer(t, store, flags...)
	p.AwaitAPIServer(t, server)
	return server
}

// LaunchAPIServer starts an API server, and does not wait.
func (p *Plane) LaunchAPIServer(t *testing.T, store []string, flags ...string) *rig.Process {
	host, port, err := net.SplitHostPort(p.Address)
	require.NoError(t, err)
	return p.start(t, "kube-apiserver", append(flags, "--etcd-servers="+strings.Join(store, ","),
		"--bind-address="+host, "--secure-port="+port, "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
		"--cert-dir=certs", "--service-cluster-ip-range=10.96.0.0/24", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
		"--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
		"--service-account-issuer=https://kubernetes.default.svc")...)
}

// AwaitAPIServer waits until an API server serves.
func (p *Plane) AwaitAPIServer(t *testing.T, server *rig.Process) {
	for _, path := range []string{"/readyz", "/api/v1/namespaces/default"} {
		rig.Await(t, "kube-apiserver serves "+path, func() error {
			require.True(t, server.Running(), "kube-apiserver has ended")
			return p.Call("GET", path, "", nil)
		})
	}
}

// StartControllers starts a controller manager, which ends if it cannot renew its leadership.
func (p *Plane) StartControllers(t *testing.T, flags ...string) *rig.Process {
	return p.start(t, "kube-controller-manager", append(flags, "--kubeconfig=kubeconfig", "--secure-port=0",
		"--service-account-private-key-file=accounts.key", "--root-ca-file=certs/apiserver.crt", "--flex-volume-plugin-dir=plugins")...)
}

// StartScheduler starts the only scheduler.
func (p *Plane) StartScheduler(t *testing.T) *rig.Process {
	return p.start(t, "kube-scheduler", "--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false")
}

// Open sends a request as the administrator, and returns the body of the response. A PATCH is a merge patch.
func (p *Plane) Open(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://"+p.Address+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+p.token)
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := web.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode/100 != 2 {
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		return nil, Refusal{response.StatusCode, string(text)}
	}
	return response.Body, nil
}

// Call sends a request, and decodes the response into result unless that is nil.
func (p *Plane) Call(method, path, body string, result any) error {
	ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
	defer cancel()
	response, err := p.Open(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer response.Close()
	text, err := io.ReadAll(response)
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal(text, result)
}
