package traffic

import (
	"context"
	"io"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

// Metric returns the sum of a node's series with this name.
func (s *Traffic) Metric(node *cluster.Node, name string) (sum int) {
	var text []byte
	rig.Await(s.t, "the node reports its metrics", func() error {
		response, err := node.Get("/metrics")
		if err == nil {
			defer response.Body.Close()
			text, err = io.ReadAll(response.Body)
		}
		return err
	})
	require.Contains(s.t, string(text), "# TYPE "+strings.TrimSuffix(name, "_total"))
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{") {
			value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndex(line, " "):]), 64)
			require.NoError(s.t, err)
			sum += int(value)
		}
	}
	return sum
}

// Put writes a key through a node's etcd listener, and repeats that until it succeeds.
func (s *Traffic) Put(node *cluster.Node, key, value string) {
	rig.Await(s.t, key+" is written", func() error {
		ctx, cancel := context.WithTimeout(s.t.Context(), rig.Timeout/10)
		defer cancel()
		_, err := s.Etcd(node).Put(ctx, key, value)
		return err
	})
}
