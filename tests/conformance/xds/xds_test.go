// Package xds checks that unmodified gRPC clients follow the registry and the traffic policies.
package xds

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const canary = "routes: [{split: {v1: 90, v2: 10}}]"

func TestRegistry(t *testing.T) {
	eachLanguage(t, cluster.Options{}, func(m mesh) {
		m.run("registrations_and_weights", func(m mesh) {
			m.backend("web", "a", "")
			c := m.client("web")
			c.expect(shares{"a": 1})
			c.during(func() { m.backend("web", "b", "") })
			c.expect(shares{"a": 0.5, "b": 0.5})
			c.during(func() { m.backend("web", "c", "--weight 6") })
			c.expect(shares{"a": 0.125, "b": 0.125, "c": 0.75})
			c.during(func() { m.quorate("service deregister web a") })
			c.expect(shares{"b": 1.0 / 7, "c": 6.0 / 7})
			c.during(func() { m.quorate("service report web c critical") })
			c.expect(shares{"b": 1})
		})
		m.run("no_call_fails_while_instances_drain", func(m mesh) {
			old := m.backend("rolling", "0", "")
			c := m.client("rolling")
			for n := 1; n <= 5; n++ {
				var next *backend
				c.during(func() {
					// Another weight is another locality.
					next = m.backend("rolling", fmt.Sprint(n), fmt.Sprint("--weight ", 1+n/2))
					m.quorate("service drain rolling %d", n-1)
				})
				c.expect(shares{fmt.Sprint(n): 1})
				c.during(old.Stop)
				c.during(func() { m.quorate("service deregister rolling %d", n-1) })
				old = next
			}
			c.during(func() { m.quorate("service drain rolling 5") })
			c.expect(shares{"5": 1})
		})
		m.run("zones_fail_over", func(m mesh) {
			near := m.backend("zoned", "near", "--zone a")
			m.backend("zoned", "far", "--zone b")
			c := m.client("zoned", "--zone", "a")
			c.expect(shares{"near": 1})
			c.during(func() { m.quorate("service drain zoned near") })
			c.expect(shares{"far": 1})
			c.during(func() { m.quorate("service resume zoned near") })
			c.expect(shares{"near": 1})
			c.during(func() { m.publish("zoned", "prefer_zone: false") })
			c.expect(shares{"near": 0.5, "far": 0.5})
			c.during(func() { m.publish("zoned", "prefer_zone: true") })
			c.expect(shares{"near": 1})
			// The registry does not notice this.
			near.Stop()
			c.await("far", method)
			c.expect(shares{"far": 1})
		})
		m.run("duplicate_addresses_and_host_names", func(m mesh) {
			a := m.backend("odd", "a", "")
			c := m.client("odd")
			c.expect(shares{"a": 1})
			m.quorate("service register odd --as twin --address %s", a.address)
			m.quorate("service register odd --as named --address nowhere.invalid:1")
			b := m.backend("odd", "b", "")
			c.expect(shares{"a": 0.5, "b": 0.5})
			named := strings.Replace(b.address, "127.0.0.1", "localhost", 1)
			c.during(func() { m.quorate("service register odd --as b --weight 3 --address %s", named) })
			c.expect(shares{"a": 0.25, "b": 0.75})
		})
		m.run("an_unknown_service_fails_without_a_timeout", func(m mesh) {
			m.backend("known", "a", "")
			c := m.client("known")
			c.expect(shares{"a": 1})
			c.target = "xds:///late"
			line := c.call(method)
			m.t.Log(line)
			// After 15 s without an answer, each client reports that the resource does not exist.
			require.Regexp(m.t, "^"+unavailable+" ", line)
			require.NotRegexp(m.t, "(?i)not exist|not found|removed|timed out", line)
			m.backend("late", "b", "")
			c.await("b", method)
		})
	})
}

func TestPolicy(t *testing.T) {
	eachLanguage(t, cluster.Options{}, func(m mesh) {
		m.backend("web", "a", "--service-version v1")
		b := m.backend("web", "b", "--service-version v2")
		even := shares{"a": 0.5, "b": 0.5}
		// with starts a client, and then publishes a policy.
		with := func(m mesh, policy string) *client {
			b.broken.Store(false)
			m.publish("web", "{}")
			c := m.client("web")
			c.expect(even)
			c.during(func() { m.publish("web", policy) })
			return c
		}
		m.run("ring_hash", func(m mesh) {
			c := with(m, "{balance: ring_hash, hash_header: x-user}")
			owners := map[string]bool{}
			rig.Await(m.t, "each key stays with one instance", func() error {
				clear(owners)
				for key := range 40 {
					first := c.call(method, "x-user", fmt.Sprint(key))
					require.Contains(m.t, even, first)
					owners[first] = true
					for range 5 {
						if next := c.call(method, "x-user", fmt.Sprint(key)); next != first {
							return fmt.Errorf("key %d went to %s and %s", key, first, next)
						}
					}
				}
				return nil
			})
			require.Len(m.t, owners, 2)
		})
		m.run("timeouts", func(m mesh) {
			c := with(m, "{timeout: 2s, routes: [{match: {method: /test.Backend/Slow}, timeout: 50s}]}")
			c.await(deadlineExceeded, method, "delay", "3s")
			require.Contains(m.t, even, c.call("/test.Backend/Slow", "delay", "3s"))
		})
		m.run("retries", func(m mesh) {
			c := with(m, "{retry: {backoff: 5ms}, routes: [{match: {header: x-new}, split: {v2: 1}}]}")
			c.expect(shares{"b": 1}, "x-new", "1")
			b.broken.Store(true)
			b.refused.Store(0)
			c.expect(shares{"a": 1})
			require.Positive(m.t, b.refused.Load())
		})
		m.run("outlier_ejection", func(m mesh) {
			c := with(m, "{}")
			b.broken.Store(true)
			c.expect(shares{"a": 0.5, unavailable: 0.5})
			m.publish("web", "outlier_ejection: {interval: 1s, calls_min: 5, ejection_time: 10m}")
			rig.Await(m.t, "the broken instance is ejected", func() error {
				before := b.refused.Load()
				for range 50 {
					c.call(method)
				}
				if b.refused.Load() > before {
					return fmt.Errorf("it gets calls")
				}
				return nil
			})
			c.expect(shares{"a": 1})
		})
		m.run("header_routes", func(m mesh) {
			c := with(m, `routes:
- {match: {header: x-canary, equals: "yes"}, split: {v2: 1}}
- {match: {header: x-team, prefix: qa-}, split: {v2: 1}}
- {split: {v1: 1}}`)
			c.expect(shares{"a": 1})
			c.expect(shares{"b": 1}, "x-canary", "yes")
			c.expect(shares{"a": 1}, "x-canary", "no")
			c.expect(shares{"b": 1}, "x-team", "qa-7")
		})
		m.run("no_call_fails_while_the_policy_changes", func(m mesh) {
			c := with(m, "{}")
			policies := []string{
				canary, "routes: [{split: {v2: 1}}]", "{}", "{balance: ring_hash, hash_header: x-user}",
				"routes: [{split: {v1: 1}}]", "{}",
			}
			// With ejection, grpc-java 1.86 loses a call that ends after its subchannel: see the guide.
			if m.language != "java" {
				policies = append(policies, "outlier_ejection: {}")
			}
			c.during(func() {
				for range 10 {
					for _, policy := range policies {
						m.publish("web", policy)
						// Lets calls meet each policy.
						time.Sleep(30 * time.Millisecond)
					}
				}
			})
			c.expect(even)
		})
	})
}

func TestFailover(t *testing.T) {
	eachLanguage(t, cluster.Options{Nodes: 3, Flags: []string{"--lab"}}, func(m mesh) {
		m.backend("web", "a", "--service-version v1")
		m.backend("web", "b", "--service-version v2")
		m.publish("web", "routes: [{split: {v1: 100}}]")
		stable, split := shares{"a": 1}, shares{"a": 0.9, "b": 0.1}
		// follows checks that the client gets a new policy, and then its rollback.
		follows := func(m mesh, c *client) {
			m.connected()
			c.during(func() { m.publish("web", canary) })
			c.expect(split)
			c.during(func() { m.quorate("config rollback xds/web 1") })
			c.expect(stable)
		}
		// each starts a client, and passes the node that serves it.
		each := func(name string, flags []string, test func(mesh, *client, *cluster.Node)) {
			m.run(name, func(m mesh) {
				defer m.restart()
				c := m.client("web", flags...)
				c.expect(stable)
				node := m.connected()
				m.requireNoRejection()
				test(m, c, node)
				m.requireNoRejection()
			})
		}
		killLeader := func(m mesh, c *client, node *cluster.Node) {
			rig.Await(m.t, "the client's node leads", func() error {
				if leader, err := m.WaitLeader(); err != nil || leader == node {
					return err
				}
				_, err := m.Quorate("cluster", "transfer", "--to", fmt.Sprint(node.ID))
				return fmt.Errorf("another leads; the transfer: %v", err)
			})
			c.during(func() { m.publish("web", canary) })
			c.expect(split)
			m.requireNoRejection()
			c.during(func() {
				node.Kill()
				m.quorate("config rollback xds/web 1")
			})
			c.expect(stable)
			follows(m, c)
		}
		each("killed_leader", nil, killLeader)
		if m.language == "python" {
			addresses := m.Nodes[0].XDS + "," + m.Nodes[1].XDS + "," + m.Nodes[2].XDS
			each("killed_leader_without_dns", []string{"--c-core", "--server", addresses}, killLeader)
		}
		each("stopped_node", nil, func(m mesh, c *client, node *cluster.Node) {
			c.during(node.Stop)
			follows(m, c)
		})
		each("node_without_a_quorum", nil, func(m mesh, c *client, node *cluster.Node) {
			defer m.quorate("lab heal")
			c.during(func() {
				for _, other := range m.Nodes {
					if other != node {
						m.quorate("lab link --from %d --to %d --both --drop 1 --for 10m", node.ID, other.ID)
					}
				}
				m.awaitNoClients(node)
			})
			follows(m, c)
			require.NotEqual(m.t, node.ID, m.connected().ID)
		})
		each("cluster_without_a_quorum", nil, func(m mesh, c *client, node *cluster.Node) {
			c.during(func() {
				for _, other := range m.Nodes {
					if other != node {
						other.Kill()
					}
				}
				m.awaitNoClients(node)
			})
			c.expect(stable)
			c.during(m.restart)
			follows(m, c)
		})
	})
}

func TestPermissions(t *testing.T) {
	token := "qt_" + strings.Repeat("0123456789abcdef", 4)
	tokenFile := rig.Dir(t) + "/admin.token"
	require.NoError(t, os.WriteFile(tokenFile, []byte(token), 0o600))
	flags := []string{"--admin-token-file", tokenFile, "--tls-client-cert-optional"}
	eachLanguage(t, cluster.Options{TLS: true, ClientCertificates: true, Flags: flags}, func(m mesh) {
		m.Token = token
		m.quorate("namespace create shop")
		m.quorate("user create shop/app --role shop/reader --dns peer")
		own := m.write(m.quorate("token create shop/app"))
		m.backend("shop/web", "a", "--service-version v1")
		m.backend("shop/web", "b", "--service-version v2")
		m.backend("bank/web", "secret", "")
		m.publish("shop/web", canary)
		split := shares{"a": 0.9, "b": 0.1}
		refused := func(m mesh, c *client, reason string) {
			if m.isNode() {
				// Its resolver reports the refusal as an empty result, for which calls keep waiting: see the guide.
				require.Regexp(m.t, "^"+deadlineExceeded+" .*name resolution", c.call(method, "timeout-ms", "5000"))
				return
			}
			require.Regexp(m.t, "^"+unavailable+" .*"+reason, c.call(method))
		}
		m.run("a_token_opens_only_its_namespace", func(m mesh) {
			c := m.client("shop/web", "--client-token-file", own)
			c.expect(split)
			c.target = m.target("bank/web")
			refused(m, c, "lacks the grant read service")
			c.target = m.target("shop/web")
			if m.isNode() {
				// It repeats the refused request first on each new stream, and so gets no more updates.
				c = m.client("shop/web", "--client-token-file", own)
			}
			m.publish("shop/web", "{}")
			c.expect(shares{"a": 0.5, "b": 0.5})
			m.publish("shop/web", canary)
		})
		m.run("no_credential", func(m mesh) { refused(m, m.client("shop/web"), "has no credential") })
		m.run("wrong_token", func(m mesh) {
			wrong := m.write("qt_" + strings.Repeat("f", 64))
			refused(m, m.client("shop/web", "--client-token-file", wrong), "is unknown")
		})
		if m.isNode() {
			// If this fails, the client has learned the credentials `tls`: shorten the guide.
			m.run("the_client_needs_the_script_of_the_guide", func(m mesh) {
				m.t.Setenv("WITHOUT_PRELOAD", "1")
				require.Regexp(m.t, "^!", m.client("shop/web", "--client-token-file", own).call(method))
			})
		}
		// Java sends no client certificate.
		if m.language != "java" {
			m.run("client_certificate", func(m mesh) {
				m.client("shop/web", "--client-cert", m.CertFile(), "--client-key", m.KeyFile()).expect(split)
			})
		}
	})
}
