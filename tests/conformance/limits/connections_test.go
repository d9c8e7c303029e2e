package limits

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const leaseSeconds = 60

// TestMain also runs the holders. Each node has its own, because one process may have too few descriptors for all.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[1] == "hold" {
		count, _ := strconv.Atoi(os.Args[3])
		hold(os.Args[2], count)
		return
	}
	m.Run()
}

// hold opens connections, and prints a line when all have a lease and a watch. Once the key has changed, it prints a line
// for each: `served`, or the error. It keeps them until its input ends.
func hold(address string, count int) {
	opening, outcomes := make(chan struct{}, 200), make(chan error)
	for range count {
		opening <- struct{}{}
		go func() { outcomes <- holdOne(address, func() { <-opening }) }()
	}
	for range cap(opening) {
		opening <- struct{}{}
	}
	fmt.Println("open")
	for range count {
		if err := <-outcomes; err != nil {
			fmt.Println(err)
		} else {
			fmt.Println("served")
		}
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
}

// holdOne renews a lease until its watch has an event, and then once more.
func holdOne(address string, opened func()) error {
	lease, renewals, watch, err := open(address)
	opened()
	if err != nil {
		return err
	}
	event := make(chan error)
	go func() {
		_, err := watch.Recv()
		event <- err
	}()
	for isLast := false; !isLast; {
		select {
		case err := <-event:
			if err != nil {
				return err
			}
			isLast = true
		case <-time.After(leaseSeconds * time.Second / 3):
		}
		_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease}) // Recv has the reason.
		if renewal, err := renewals.Recv(); err != nil {
			return err
		} else if renewal.TTL <= 0 {
			return errors.New("the lease has expired")
		}
	}
	return nil
}

func dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
}

func open(address string) (lease int64, renewals pb.Lease_LeaseKeepAliveClient, watch pb.Watch_WatchClient, err error) {
	connection, err := dial(address)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	granted, err := pb.NewLeaseClient(connection).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: leaseSeconds})
	if err != nil {
		return
	}
	if renewals, err = pb.NewLeaseClient(connection).LeaseKeepAlive(context.Background()); err != nil {
		return
	}
	if watch, err = pb.NewWatchClient(connection).Watch(context.Background()); err != nil {
		return
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("key")}}
	_ = watch.Send(&pb.WatchRequest{RequestUnion: create}) // Recv has the reason.
	_, err = watch.Recv()
	return granted.ID, renewals, watch, err
}

func TestConnectionsWithALeaseAndAWatch(t *testing.T) {
	count := rig.Setting(t, "LIMITS_CONNECTIONS", 10_000)
	onBoth(t, 3, func(t *testing.T, s system) *tally {
		client := rig.Client(t, s.urls[0])
		var holders []*bufio.Scanner
		for _, url := range s.urls {
			holders = append(holders, startHolder(t, strings.TrimPrefix(url, "http://"), count))
		}
		for _, holder := range holders {
			require.True(t, holder.Scan())
		}
		require.NoError(t, put(client, "key", "changed"))
		seen := &tally{}
		for _, holder := range holders {
			for range count {
				require.True(t, holder.Scan())
				if holder.Text() == "served" {
					seen.add(nil)
				} else {
					seen.add(errors.New(holder.Text()))
				}
			}
		}
		t.Logf("peaks of memory: %v MiB", rig.TakePeaks(t, s.pids...))
		if s.quorate != nil {
			statusWorksBeyondTheLimit(t, s.quorate)
		}
		return seen
	})
}

func startHolder(t *testing.T, address string, count int) *bufio.Scanner {
	command := exec.Command(os.Args[0], "hold", address, fmt.Sprint(count))
	input, err := command.StdinPipe()
	require.NoError(t, err)
	output, err := command.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, command.Start())
	t.Cleanup(func() {
		input.Close()
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	return bufio.NewScanner(output)
}

// statusWorksBeyondTheLimit adds connections to each node until it refuses one.
func statusWorksBeyondTheLimit(t *testing.T, c *cluster.Cluster) {
	for _, node := range c.Nodes {
		var refusal error
		for refusal == nil {
			connection, err := dial(node.Etcd)
			require.NoError(t, err)
			defer connection.Close()
			_, refusal = pb.NewKVClient(connection).Range(t.Context(), &pb.RangeRequest{Key: []byte("key")})
		}
		require.ErrorContains(t, refusal, "too many requests")
	}
	rig.Await(t, "the status names the setting", func() error {
		status, err := c.Quorate("status")
		if strings.Count(string(status), "--connections-max") < len(c.Nodes) {
			return fmt.Errorf("%s (%v)", status, err)
		}
		t.Logf("%s", status)
		return nil
	})
}
