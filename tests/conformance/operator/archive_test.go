package operator

// The archiver's Deployment, its token and its removal. The part `archive` tests the archiver with a real bucket.

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func runArchiver(t *testing.T, c qc) {
	const deployments, name = "/apis/apps/v1/namespaces/team/deployments", "kubernetes-archiver"
	require.ErrorContains(t, c.patch(`"archive": {"url": "s3://user:password@bucket"}`), "archive.url")
	require.ErrorContains(t, c.patch(`"archive": {"url": "s3://bucket", "encryptTo": ["AGE-SECRET-KEY-1"]}`), "archive.encryptTo")

	var isAsked atomic.Bool
	bucket := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/bucket") && strings.Contains(r.Header.Get("Authorization"), "=archiver/") {
			isAsked.Store(true)
		}
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer bucket.Close()
	c.createSecret(t, "bucket", map[string][]byte{
		"AWS_ENDPOINT_URL": []byte(bucket.URL), "AWS_ACCESS_KEY_ID": []byte("archiver"), "AWS_SECRET_ACCESS_KEY": []byte("secret"),
	})
	events := c.record(func() {
		c.change(t, `"archive": {"url": "s3://bucket/shop", "secretName": "bucket", "retention": "30d"}`)
		await(t, "the archiver asks the bucket with its keys", func() error { return unless(isAsked.Load(), "no request") })
	})
	require.Empty(t, events, "a node was disturbed")

	// A new token replaces the first.
	token := func() string { return string(c.admin(t)["archive-token"]) }
	accepts := func(token string) bool {
		_, wait := c.startAs(t, token, "archive", "list")
		_, err := wait()
		return err == nil
	}
	first := token()
	require.True(t, accepts(first))
	c.must(t, "PATCH", core+"secrets/"+c.name+"-admin", `{"data": {"archive-token": null}}`)
	await(t, "the token is replaced", func() error { return unless(token() != "" && accepts(token()) && !accepts(first), "it is not") })

	// The bucket above never works, so another archiver makes the record.
	second := token()
	archiver, _ := c.startAs(t, second, "archive", "run", "--to", "/dev/shm/archive", "--name", name)
	isListed := func() bool { return strings.Contains(fmt.Sprint(ask[any](t, c, "archive", "list")), name) }
	await(t, "the cluster has the record", func() error { return unless(isListed(), "it has not") })
	c.change(t, `"archive": null`)
	await(t, "the archive is forgotten", func() error { return unless(token() == "" && !isListed(), "it is not") })
	archiver.Kill()
	require.False(t, accepts(second))
	require.Empty(t, uids(t, c.world, deployments))
}
