package quorate

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate.example/client/quoratetest"
)

func clearSettings(t *testing.T) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "QUORATE_") {
			t.Setenv(name, "")
			os.Unsetenv(name)
		}
	}
}

func TestSettingsComeFromVariablesThenTheFileThenUp(t *testing.T) {
	clearSettings(t)
	t.Chdir(t.TempDir())
	settings := func() string {
		o, err := OptionsFromEnv()
		check(t, err)
		return fmt.Sprintf("%v %v %v file=%s token=%s", o.Endpoints, o.Timeout, o.ReconnectTimeout, o.TokenFile, o.Token)
	}
	wantEqual(t, settings(), "[127.0.0.1:7401 127.0.0.1:7402 127.0.0.1:7403] 0s 0s file= token=")

	check(t, os.Mkdir("quorate-data", 0o700))
	check(t, os.WriteFile("quorate-data/endpoints", []byte("up:1,up:2\n"), 0o600))
	check(t, os.WriteFile("quorate-data/admin.token", nil, 0o600))
	wantEqual(t, settings(), "[up:1 up:2] 0s 0s file=quorate-data/admin.token token=")

	t.Setenv("QUORATE_CONFIG", "q.toml")
	check(t, os.WriteFile("q.toml", []byte("[client]\nendpoints = ['a:1', 'b:2']\ntimeout = 2\nreconnect_timeout = '1d'"), 0o600))
	wantEqual(t, settings(), "[a:1 b:2] 2s 24h0m0s file= token=")

	t.Setenv("QUORATE_ENDPOINTS", "c:3")
	t.Setenv("QUORATE_TIMEOUT", "500ms")
	t.Setenv("QUORATE_TOKEN", "secret")
	wantEqual(t, settings(), "[c:3] 500ms 24h0m0s file= token=secret")
	t.Setenv("QUORATE_TOKEN_FILE", "t")
	wantEqual(t, settings(), "[c:3] 500ms 24h0m0s file=t token=")

	check(t, os.WriteFile("q.toml", []byte("[client]\nendpoint = 'a:1'"), 0o600))
	_, err := FromEnv()
	wantEqual(t, fmt.Sprint(err), `q.toml: unknown key "endpoint" in [client]`)
}

func TestTheVariablesNameAClientCertificate(t *testing.T) {
	cluster := quoratetest.Start(t, quoratetest.WithNodes(1), quoratetest.WithMutualTLS())
	clearSettings(t)
	for _, variable := range cluster.Env() {
		if name, value, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "QUORATE_") {
			t.Setenv(name, value)
		}
	}
	o, err := OptionsFromEnv()
	check(t, err)
	mustPut(t, connect(t, o), "k", "")

	o.TLSFiles.Cert, o.TLSFiles.Key, o.Timeout = "", "", 500*time.Millisecond
	_, err = connect(t, o).KV.Put(t.Context(), "k", nil)
	wantError(t, err, ErrUnavailable)
}

func TestNewConnectionsUseRotatedCertificatesOrElseTheLastValidOnes(t *testing.T) {
	t.Parallel()
	start := func() *quoratetest.Cluster {
		return quoratetest.Start(t, quoratetest.WithNodes(1), quoratetest.WithMutualTLS())
	}
	// Each cluster has a CA of its own. As in Kubernetes, a link leads to the current files.
	link := filepath.Join(t.TempDir(), "tls")
	rotateTo := func(cluster *quoratetest.Cluster) {
		for _, variable := range cluster.Env() {
			if ca, ok := strings.CutPrefix(variable, "QUORATE_TLS_CA="); ok {
				check(t, os.Symlink(filepath.Dir(ca), link+".new"))
			}
		}
		check(t, os.Rename(link+".new", link))
	}
	cluster := start()
	o := Options{Endpoints: cluster.Endpoints(), TLSFiles: TLSFiles{CA: link + "/ca.pem", Cert: link + "/node.pem", Key: link + "/node-key.pem"}}
	rotateTo(start())
	c := connect(t, o)
	go c.KV.Get(testContext(t), "connects")
	quoratetest.Eventually(t, "the client rejects the node's certificate", func() bool {
		return strings.Contains(c.nodes.unreachable().Message, "unknown authority")
	})

	rotateTo(cluster)
	mustPut(t, c, "k", "")

	// The first stream makes a new connection.
	check(t, os.Remove(link))
	wantEqual(t, pull(t, c.KV.Watch(testContext(t), "k", FromRevision(1)))().Key, "k")
}

func TestWrongOptionsAreRejectedWithoutShowingTheToken(t *testing.T) {
	local := []string{"localhost:1"}
	for want, o := range map[string]Options{
		"no endpoints":  {},
		"not HOST:PORT": {Endpoints: []string{"http://localhost:1"}},
		"needs TLS":     {Endpoints: []string{"localhost:1", "192.0.2.1:1"}, Token: "secret"},
		"only one":      {Endpoints: local, Token: "secret", TokenFile: "file"},
		"malformed":     {Endpoints: local, TokenFunc: func() (string, error) { return "a secret", nil }},
		"needs tls_":    {Endpoints: local, TLSFiles: TLSFiles{CA: "ca.pem", Key: "key.pem"}},
		"no such file":  {Endpoints: local, TLSFiles: TLSFiles{CA: "ca.pem"}},
		"cannot read":   {Endpoints: local, TokenFile: "secret"},
	} {
		if _, err := New(o); !strings.Contains(fmt.Sprint(err), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
