package kubernetes

// Starts the control plane, and calls its API as plain JSON: Kubernetes' own client takes minutes to compile.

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
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

// object has the fields that the tests read from objects, lists and errors.
type object struct {
	Metadata struct {
		Name, UID, Continue string
		ResourceVersion     int64 `json:",string"`
	}
	Data  map[string]string
	Items []object
	Code  int
}

// refusal is a response with an error code.
type refusal struct {
	code int
	body string
}

func (r refusal) Error() string { return fmt.Sprintf("%d: %s", r.code, r.body) }

func hasCode(err error, code int) bool {
	var r refusal
	return errors.As(err, &r) && r.code == code
}

// The API server creates its own certificate, and listens only on loopback.
var web = http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}}

type controlPlane struct {
	dir, address, token string
}

func newControlPlane(t *testing.T) *controlPlane {
	p := &controlPlane{rig.Dir(t), rig.Address(t), rand.Text()}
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
`, p.address, p.token),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600))
	}
	return p
}

func (p *controlPlane) start(t *testing.T, program string, flags ...string) *rig.Process {
	command := exec.Command(filepath.Join(os.Getenv("KUBERNETES_PROGRAMS"), program), flags...)
	command.Dir = p.dir
	return rig.Start(t, command)
}

func (p *controlPlane) startAPIServer(t *testing.T, store []string, flags ...string) *rig.Process {
	host, port, err := net.SplitHostPort(p.address)
	require.NoError(t, err)
	server := p.start(t, "kube-apiserver", append(flags, "--etcd-servers="+strings.Join(store, ","),
		"--bind-address="+host, "--secure-port="+port, "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
		"--cert-dir=certs", "--service-cluster-ip-range=10.96.0.0/24", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
		"--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
		"--service-account-issuer=https://kubernetes.default.svc")...)
	for _, path := range []string{"/readyz", "/api/v1/namespaces/default"} {
		rig.Await(t, "kube-apiserver serves "+path, func() error {
			require.True(t, server.Running(), "kube-apiserver has ended")
			return p.call("GET", path, "", nil)
		})
	}
	return server
}

// startControllers starts a controller manager, which ends if it cannot renew its leadership.
func (p *controlPlane) startControllers(t *testing.T) *rig.Process {
	return p.start(t, "kube-controller-manager", "--kubeconfig=kubeconfig", "--secure-port=0",
		"--service-account-private-key-file=accounts.key", "--flex-volume-plugin-dir=plugins")
}

func (p *controlPlane) open(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://"+p.address+path, strings.NewReader(body))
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
		return nil, refusal{response.StatusCode, string(text)}
	}
	return response.Body, nil
}

// call sends a request, and decodes the response into result unless that is nil.
func (p *controlPlane) call(method, path, body string, result *object) error {
	ctx, cancel := context.WithTimeout(context.Background(), rig.Patience)
	defer cancel()
	response, err := p.open(ctx, method, path, body)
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

// list reads a collection in pages, and returns them as one.
func (p *controlPlane) list(t *testing.T, path string) (all object) {
	for pages := 0; pages == 0 || all.Metadata.Continue != ""; pages++ {
		var page object
		rig.Await(t, "a page is listed", func() error {
			return p.call("GET", path+"&limit=200&continue="+url.QueryEscape(all.Metadata.Continue), "", &page)
		})
		require.LessOrEqual(t, len(page.Items), 200)
		if pages > 0 {
			require.Equal(t, all.Metadata.ResourceVersion, page.Metadata.ResourceVersion, "pages of different revisions")
		}
		all.Metadata, all.Items = page.Metadata, append(all.Items, page.Items...)
	}
	return all
}
