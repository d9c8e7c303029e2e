package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"quorate/conformance/rig"
)

var credentials = []string{"AWS_ACCESS_KEY_ID=archiver", "AWS_SECRET_ACCESS_KEY=secret-of-the-test"}

// web uses no proxy from the environment, and changes no body.
var web = http.Client{Timeout: rig.Timeout, Transport: &http.Transport{DisableCompression: true}}

const bucketName = "archives"

// bucket is SeaweedFS's S3, with a proxy in front that can fail.
type bucket struct {
	// direct is the URL of S3 without the proxy. The test itself reads the objects through the filer.
	direct, filer string
	proxy         *httptest.Server
	fault         atomic.Pointer[fault]
}

// fault answers requests in place of the bucket, until `ended` is closed.
type fault struct {
	answer func(exchange)
	ended  chan struct{}
	writes atomic.Int64
}

// exchange is a request that a fault has caught. `forward` lets it take effect, also if its client has left.
type exchange struct {
	http.ResponseWriter
	forward func() *http.Response
	ended   <-chan struct{}
}

var bucketFaults = map[string]func(exchange){
	"errors":   func(e exchange) { e.WriteHeader(http.StatusServiceUnavailable) },
	"refusals": func(e exchange) { e.WriteHeader(http.StatusForbidden) },
	"hangs, with late effects": func(e exchange) {
		<-e.ended
		e.forward()
		panic(http.ErrAbortHandler)
	},
	"errors after the effect": func(e exchange) {
		e.forward()
		e.WriteHeader(http.StatusInternalServerError)
	},
	"cut responses": func(e exchange) {
		if response := e.forward(); response.ContentLength > 0 {
			response.Body = io.NopCloser(io.LimitReader(response.Body, response.ContentLength/2))
			relay(e, response)
			_ = http.NewResponseController(e.ResponseWriter).Flush() // The client may have left.
		}
		panic(http.ErrAbortHandler)
	},
}

func startBucket(t *testing.T) *bucket {
	host, _, err := net.SplitHostPort(rig.Address(t))
	require.NoError(t, err)
	command := exec.Command(os.Getenv("WEED_PROGRAM"), "server", "-dir=.", "-ip="+host, "-ip.bind="+host, "-master.telemetry=false",
		"-master.volumeSizeLimitMB=1024", "-volume.max=100", "-filer", "-filer.localSocket=filer.sock",
		"-s3", "-s3.ip.bind="+host, "-s3.localSocket=s3.sock", "-s3.port.iceberg=0")
	// The servers also listen on 127.0.0.1, so their default ports may be taken.
	urls := map[string]string{}
	for flag := range strings.FieldsSeq("master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc s3.port s3.port.grpc") {
		_, port, err := net.SplitHostPort(rig.Address(t))
		require.NoError(t, err)
		command.Args, urls[flag] = append(command.Args, "-"+flag+"="+port), "http://"+net.JoinHostPort(host, port)
	}
	command.Dir, command.Env = rig.Dir(t), credentials
	rig.Start(t, command)

	b := &bucket{direct: urls["s3.port"], filer: urls["filer.port"] + "/buckets/" + bucketName + "/"}
	rig.Await(t, "the bucket exists", func() error {
		for _, step := range [][2]string{{"GET", b.direct + "/status"}, {"PUT", b.filer + "ready"}} {
			if _, err := call(step[0], step[1], "text"); err != nil {
				return err
			}
		}
		return nil
	})
	b.proxy = httptest.NewServer(b)
	t.Cleanup(b.proxy.Close)
	return b
}

func call(method, url, body string) ([]byte, error) {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept", "application/json")
	response, err := web.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %s: %s", method, url, response.Status, text)
	}
	return text, err
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	forward := func() *http.Response {
		// The header Host stays, because it is signed.
		request := r.Clone(context.Background())
		request.URL.Scheme, request.URL.Host, _ = strings.Cut(b.direct, "://")
		request.RequestURI, request.Body = "", http.NoBody
		if len(body) > 0 {
			request.Body = io.NopCloser(bytes.NewReader(body))
		}
		response, err := web.Do(request)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		response.Body, response.ContentLength = io.NopCloser(bytes.NewReader(text)), int64(len(text))
		return response
	}
	f := b.fault.Load()
	if f == nil {
		relay(w, forward())
		return
	}
	if r.Method == http.MethodPut {
		f.writes.Add(1)
	}
	f.answer(exchange{w, forward, f.ended})
}

func relay(w http.ResponseWriter, response *http.Response) {
	maps.Copy(w.Header(), response.Header)
	w.WriteHeader(response.StatusCode)
	_, _ = io.Copy(w, response.Body) // The client may have left.
}

// fail lets a fault last until it has hit a write, and then while `meanwhile` runs.
func (b *bucket) fail(t *testing.T, name string, meanwhile func()) {
	f := &fault{answer: bucketFaults[name], ended: make(chan struct{})}
	b.fault.Store(f)
	defer close(f.ended)
	defer b.fault.Store(nil)
	rig.Await(t, "the fault has hit a write", func() error {
		if f.writes.Load() == 0 {
			return fmt.Errorf("%s: no write", name)
		}
		return nil
	})
	meanwhile()
}

// download returns all objects below a prefix, by their names without it.
func (b *bucket) download(t *testing.T, prefix string) objects {
	all := objects{}
	text, err := call("GET", b.filer+prefix+"/?limit=100000", "")
	require.NoError(t, err)
	var folder struct {
		Entries []struct {
			FullPath string
			Mode     fs.FileMode
		}
	}
	require.NoError(t, json.Unmarshal(text, &folder))
	for _, entry := range folder.Entries {
		name := path.Base(entry.FullPath)
		if !entry.Mode.IsDir() {
			all[name], err = call("GET", b.filer+prefix+"/"+name, "")
			require.NoError(t, err)
			continue
		}
		for inner, content := range b.download(t, prefix+"/"+name) {
			all[name+"/"+inner] = content
		}
	}
	return all
}
