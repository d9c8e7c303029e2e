// Package seaweedfs runs SeaweedFS with its etcd store on Quorate.
package seaweedfs

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"quorate/conformance/rig"
)

const files, writers = 100_000, 64

var web = http.Client{Timeout: 5 * rig.Timeout, Transport: &http.Transport{MaxIdleConnsPerHost: writers}}

// call returns an error unless the response has the expected code.
func call(method, url, body string, code int) error {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	response, err := web.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode != code {
		return fmt.Errorf("%s %s: %s: %s", method, url, response.Status, text)
	}
	return err
}

// startFiler returns the filer's URL. The servers have their default ports, on a loopback address of their own.
func startFiler(t *testing.T, store []string) string {
	dir := rig.Dir(t)
	settings := fmt.Sprintf("[etcd]\nenabled = true\nservers = %q\nkey_prefix = \"seaweedfs.\"\n", strings.Join(store, ","))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "filer.toml"), []byte(settings), 0o600))
	host, _, err := net.SplitHostPort(rig.Address(t))
	require.NoError(t, err)
	// Small files are stored with their names, so the test needs no volume for each.
	command := exec.Command(os.Getenv("WEED_PROGRAM"), "server", "-dir=.", "-ip="+host, "-ip.bind="+host, "-master.telemetry=false",
		"-filer", "-filer.localSocket=filer.sock", "-filer.saveToFilerLimit=100")
	command.Dir = dir
	rig.Start(t, command)
	url := "http://" + host + ":8888"
	rig.Await(t, "the filer serves", func() error { return call("PUT", url+"/folder2/kept", "text", http.StatusCreated) })
	return url
}

func TestAFolderOf100000FilesIsDeleted(t *testing.T) {
	c := rig.Quorate(t, 3)
	filer, store := startFiler(t, c.Endpoints()), rig.Client(t, c.Endpoints()...)
	stored := func() int {
		keys, err := store.Get(t.Context(), "seaweedfs./folder\x00", clientv3.WithPrefix(), clientv3.WithCountOnly())
		require.NoError(t, err)
		return int(keys.Count)
	}
	var group errgroup.Group
	group.SetLimit(writers)
	for number := range files {
		group.Go(func() error { return call("PUT", fmt.Sprint(filer, "/folder/", number), "text", http.StatusCreated) })
	}
	require.NoError(t, group.Wait())
	require.Equal(t, files, stored())

	start := time.Now()
	require.NoError(t, call("DELETE", filer+"/folder?recursive=true", "", http.StatusNoContent))
	fmt.Printf("deleted in %.1f s, peak MiB of each node: %v\n", time.Since(start).Seconds(), rig.TakePeaks(t, rig.Pids(c)...))
	require.Zero(t, stored())
	require.NoError(t, call("GET", filer+"/folder/7", "", http.StatusNotFound))
	require.NoError(t, call("GET", filer+"/folder2/kept", "", http.StatusOK))
	require.NoError(t, call("PUT", filer+"/folder/7", "new", http.StatusCreated))
	require.Equal(t, 1, stored())
}
