// A client in an application: locks in one session, gRPC proxies, and tests.

package scenarios

import (
	"net"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	quorate "quorate.example/client"
	lockv1 "quorate.example/client/pb/lock/v1"
	"quorate.example/client/quoratetest"
)

func waiters(t *testing.T, client *quorate.Client, name string) string {
	var owners []string
	for _, waiter := range describeLock(t, client, name).GetWaiters() {
		owners = append(owners, waiter.Owner)
	}
	return strings.Join(owners, " ")
}

func TestOfTheLocksInOneSessionOnlyABrokenOneIsLost(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	client := connectTo(t, quoratetest.Start(t, quoratetest.WithNodes(1)).Endpoints()...)
	session := must(client.Sessions.Open(ctx, quorate.TTL(ttl)))(t)
	broken := must(client.Locks.Acquire(ctx, "broken", quorate.InSession(session)))(t)
	kept := must(client.Elections.Campaign(ctx, "kept", "", quorate.InSession(session)))(t)
	must(client.Discovery.Register(ctx, "service", "127.0.0.1:1", quorate.RegisterOptions{Session: session}))(t)
	wantError(t, errorOf(client.Locks.Acquire(ctx, "broken", quorate.InSession(session))), quorate.ReasonLockHeld)
	must(quorate.Call[*lockv1.BreakResponse](ctx, client, &lockv1.BreakRequest{Name: "broken", Reason: "test"}))(t)
	if cause := lossOf(t, broken); strings.Contains(cause.Error(), lapse) {
		t.Errorf("the cause is %q, want the refusal of a renewal", cause)
	}
	wantError(t, kept.Context().Err(), nil)
	wantError(t, session.Close(ctx), nil)
	wantEqual(t, "whether the leadership has ended", kept.Context().Err() != nil, true)
	wantEqual(t, "the number of instances", len(must(client.Discovery.Resolve(ctx, "service"))(t)), 0)
}

// behind returns the address of nginx or HAProxy before a cluster. It cuts what is idle for 2 s.
func behind(t *testing.T, kind string, cluster *quoratetest.Cluster) string {
	free := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	free.Close()
	port := strconv.Itoa(free.Addr().(*net.TCPAddr).Port)
	proxy := exec.Command("bash", append([]string{"../../proxy", kind, t.TempDir(), port}, cluster.Endpoints()...)...)
	wantError(t, proxy.Start(), nil)
	t.Cleanup(func() {
		proxy.Process.Kill()
		proxy.Wait()
	})
	return free.Addr().String()
}

func TestWatchesAndWaitersOutlastTheTimeoutsAndLimitsOfProxies(t *testing.T) {
	t.Parallel()
	cluster := quoratetest.Start(t)
	direct := connectTo(t, cluster.Endpoints()...)
	for _, kind := range []string{"nginx", "haproxy"} {
		t.Run(kind, func(t *testing.T) {
			ctx, client := t.Context(), connectTo(t, behind(t, kind, cluster))
			held := must(client.Locks.Acquire(ctx, kind, quorate.TTL(ttl)))(t)
			first := make(chan error, 1)
			go func() { first <- errorOf(client.Locks.Acquire(ctx, kind, quorate.Owner("first"))) }()
			quoratetest.Eventually(t, "the first waits", func() bool { return waiters(t, direct, kind) == "first" })
			go direct.Locks.Acquire(ctx, kind, quorate.Owner("later"))
			start := must(client.KV.Put(ctx, "start", nil))(t)
			var watches []feed[quorate.Change]
			for range 250 {
				watches = append(watches, follow(t, client.KV.Watch(ctx, kind, quorate.FromRevision(start))))
			}
			// The proxy cuts each stream and the waiting call three times.
			time.Sleep(7 * time.Second)
			wantEqual(t, "the queue", waiters(t, client, kind), "first later")
			must(client.KV.Put(ctx, kind, nil))(t)
			for _, watch := range watches {
				watch.next(t)
			}
			wantError(t, held.Release(ctx), nil)
			wantError(t, receive(t, first), nil)
		})
	}
}

func TestAnApplicationUnderTestReachesTheClusterOfTheTest(t *testing.T) {
	t.Setenv("QUORATE_ENDPOINTS", "127.0.0.1:1")
	t.Setenv("QUORATE_TOKEN_FILE", "/nonexistent")
	cluster := quoratetest.Start(t, quoratetest.WithNodes(1), quoratetest.WithPermissions())
	client := must(quorate.FromEnv())(t)
	defer client.Close()
	must(client.KV.Put(t.Context(), "k", []byte("v")))(t)
	wantEqual(t, "the value", cluster.Run("kv", "get", "k"), "v")
}

func TestAGroupIsDeclaredAgainWithOtherSettingsButNotOnAnotherStream(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	groups := connectTo(t, quoratetest.Start(t, quoratetest.WithNodes(1)).Endpoints()...).Groups
	for _, attempts := range []uint32{3, 3, 5} {
		wantError(t, groups.Declare(ctx, "g", quorate.GroupOptions{Stream: "orders", MaxAttempts: attempts}), nil)
	}
	wantError(t, groups.Declare(ctx, "g", quorate.GroupOptions{Stream: "others", MaxAttempts: 7}), quorate.ReasonGroupExists)
	wantEqual(t, "the attempts", must(groups.Describe(ctx, "g"))(t).Group.MaxAttempts, 5)
}
