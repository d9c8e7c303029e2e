package speed

// etcd's tool sends the loads that it has. It has no locks, and cannot pace the renewal of leases.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"

	"quorate/conformance/rig"
)

const (
	clients, connections = 64, 9
	// No lease or session expires during a turn.
	leaseSeconds = 600
)

// benchmark runs the tool. Of its reports after the skipped ones, it returns the sum of the rates and the highest percentile.
func benchmark(t *testing.T, s system, skip int, args ...string) (perSecond, p99 float64) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*rig.Patience)
	defer cancel()
	var progress strings.Builder
	command := exec.CommandContext(ctx, os.Getenv("BENCHMARK_PROGRAM"), slices.Concat(args, []string{
		"--precise", "--endpoints=" + strings.Join(s.urls, ","), fmt.Sprint("--clients=", clients), fmt.Sprint("--conns=", connections),
	})...)
	command.Stderr = &progress
	output, err := command.Output()
	require.NoError(t, err, "%v: %s", args, &progress)
	require.NotContains(t, string(output), "Error distribution")
	number := func(report, label string) float64 {
		match := regexp.MustCompile(label + `\s+(\S+)`).FindStringSubmatch(report)
		require.NotNil(t, match, "no %q in %s", label, output)
		value, err := strconv.ParseFloat(match[1], 64)
		require.NoError(t, err)
		return value
	}
	reports := strings.Split(string(output), "\nSummary:")
	require.Greater(t, len(reports), 1+skip, "%s", output)
	for _, report := range reports[1+skip:] {
		perSecond += number(report, "Requests/sec:")
		// The tool omits a percentile of 0.
		p99 = max(p99, number(report+" 99% in 0", " 99% in"))
	}
	return perSecond, p99
}

func tool(args ...string) load {
	return func(t *testing.T, s system, total, offered int) (float64, float64) {
		return benchmark(t, s, 0, slices.Concat(args, []string{fmt.Sprint("--total=", total), fmt.Sprint("--rate=", offered)})...)
	}
}

// watch counts events. At full speed, each of 100 keys has 10 watches. The percentile is that of `watch-latency`: from
// the response to a put until its event, at 100 watches of one key.
func watch(t *testing.T, s system, total, offered int) (float64, float64) {
	if offered == 0 {
		return benchmark(t, s, 1, "watch", "--streams=10", "--watch-per-stream=100", "--watched-key-total=100",
			"--key-space-size=100", "--sequential-keys", fmt.Sprint("--put-total=", total/10))
	}
	return benchmark(t, s, 1, "watch-latency", "--streams=10", "--watchers-per-stream=10",
		fmt.Sprint("--put-total=", total/100), fmt.Sprint("--put-rate=", offered/100))
}

func keepAlive(t *testing.T, s system, total, offered int) (float64, float64) {
	if offered == 0 {
		return benchmark(t, s, 0, "lease-keepalive", fmt.Sprint("--total=", total))
	}
	store := rig.Client(t, s.urls...)
	return drive(t, total, offered, func(ctx context.Context, _ int) func() error {
		lease, err := store.Grant(ctx, leaseSeconds)
		require.NoError(t, err)
		return func() error {
			_, err := store.KeepAliveOnce(ctx, lease.ID)
			return err
		}
	})
}

// etcdLocks divides the clients among so many locks of etcd's service. One request acquires and releases a lock.
func etcdLocks(names int) load {
	return func(t *testing.T, s system, total, offered int) (float64, float64) {
		conns := dial(t, s.urls)
		return drive(t, total, offered, func(ctx context.Context, client int) func() error {
			conn, name := conns[client%connections], fmt.Append(nil, "lock", client%names)
			lease, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: leaseSeconds})
			require.NoError(t, err)
			service := v3lockpb.NewLockClient(conn)
			return func() error {
				held, err := service.Lock(ctx, &v3lockpb.LockRequest{Name: name, Lease: lease.ID})
				if err == nil {
					_, err = service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key})
				}
				return err
			}
		})
	}
}

// nativeLocks does the same with Quorate's own API. Its three messages are encoded by hand, to avoid a code generator.
func nativeLocks(names int) load {
	return func(t *testing.T, s system, total, offered int) (float64, float64) {
		conns := dial(t, s.native)
		return drive(t, total, offered, func(ctx context.Context, client int) func() error {
			conn, name := conns[client%connections], bytesField(1, fmt.Append(nil, "lock", client%names))
			session, err := invoke(ctx, conn, "session.v1.SessionService/OpenSession", 1, bytesField(1, numberField(1, leaseSeconds)))
			require.NoError(t, err)
			return func() error {
				token, err := invoke(ctx, conn, "lock.v1.LockService/Acquire", 2, name, numberField(4, session))
				if err == nil {
					_, err = invoke(ctx, conn, "lock.v1.LockService/Release", 1, name, numberField(2, token))
				}
				return err
			}
		})
	}
}

func bytesField(field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), value)
}

func numberField(field protowire.Number, value uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(nil, field, protowire.VarintType), value)
}

// invoke calls a native method with encoded fields, and returns one number of the response.
func invoke(ctx context.Context, conn *grpc.ClientConn, method string, result protowire.Number, fields ...[]byte) (uint64, error) {
	var request, response emptypb.Empty
	request.ProtoReflect().SetUnknown(slices.Concat(fields...))
	if err := conn.Invoke(ctx, "/quorate."+method, &request, &response); err != nil {
		return 0, err
	}
	for rest := []byte(response.ProtoReflect().GetUnknown()); len(rest) > 0; {
		field, kind, size := protowire.ConsumeTag(rest)
		if rest = rest[size:]; field == result {
			value, _ := protowire.ConsumeVarint(rest)
			return value, nil
		}
		rest = rest[protowire.ConsumeFieldValue(field, kind, rest):]
	}
	return 0, fmt.Errorf("the response to %s has no field %d", method, result)
}

// dial connects to each node equally often.
func dial(t *testing.T, addresses []string) (conns []*grpc.ClientConn) {
	for i := range connections {
		conn, err := grpc.NewClient(strings.TrimPrefix(addresses[i%len(addresses)], "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		conns = append(conns, conn)
	}
	return conns
}

// drive prepares the clients, and then paces and measures their requests as the tool does.
func drive(t *testing.T, total, offered int, prepare func(ctx context.Context, client int) (request func() error)) (perSecond, p99 float64) {
	// Like those of the tool, the requests have no deadline.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	defer time.AfterFunc(2*rig.Patience, cancel).Stop()
	var requests []func() error
	for client := range clients {
		requests = append(requests, prepare(ctx, client))
	}
	limiter := rate.NewLimiter(rate.Inf, 1)
	if offered != 0 {
		limiter = rate.NewLimiter(rate.Limit(offered), 1)
	}
	var taken atomic.Int64
	var running errgroup.Group
	seconds, start := make([]float64, total), time.Now()
	for _, request := range requests {
		running.Go(func() error {
			for number := taken.Add(1); number <= int64(total); number = taken.Add(1) {
				time.Sleep(limiter.Reserve().Delay())
				sent := time.Now()
				if err := request(); err != nil {
					return err
				}
				seconds[number-1] = time.Since(sent).Seconds()
			}
			return nil
		})
	}
	require.NoError(t, running.Wait())
	perSecond = float64(total) / time.Since(start).Seconds()
	slices.Sort(seconds)
	return perSecond, seconds[total*99/100]
}
