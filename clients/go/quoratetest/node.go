// The process of one node, and the calls that the cluster makes to it.
// These use generated stubs, so that a fault of the client cannot hide in its own test cluster.

package quoratetest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	kvv1 "quorate.example/client/pb/kv/v1"
)

// logTailBytes is how much of a node's log a failure shows.
const logTailBytes = 3000

// A Node is a member of a [Cluster]. It keeps its data and addresses across restarts.
type Node struct {
	// ID is the node's id; the first is 1.
	ID uint64
	// Address is the HOST:PORT for clients.
	Address string

	peerAddress  string
	adminAddress string
	cluster      *Cluster
	process      *os.Process // Nil while the node is killed.
	exited       chan struct{}
	isFrozen     bool
	isIsolated   bool
}

// spawn starts the process, unless it runs.
func (n *Node) spawn(flags ...string) error {
	if n.process != nil {
		return nil
	}
	log, err := os.OpenFile(n.logFile(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	node := exec.Command(n.cluster.program, slices.Concat([]string{
		"node", "--bootstrap", "--lab", "--min-free-disk=0",
		fmt.Sprint("--id=", n.ID),
		"--data-dir=" + n.dataDir(),
		"--listen=" + n.Address,
		"--peer-listen=" + n.peerAddress,
		"--admin-listen=" + n.adminAddress,
	}, n.cluster.flags, flags)...)
	node.Env, node.Stdout, node.Stderr = foreignEnv(), log, log
	if err := node.Start(); err != nil {
		return err
	}
	// If this process dies, the system closes the pipe, and the guard kills the node.
	guard := exec.Command("sh", "-c", fmt.Sprint("trap '' INT TERM HUP QUIT; read _; kill -9 ", node.Process.Pid))
	if _, err = guard.StdinPipe(); err == nil {
		err = guard.Start()
	}
	if err != nil {
		node.Process.Kill()
		node.Wait()
		return err
	}
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		node.Wait()
		guard.Process.Kill()
		guard.Wait()
	}()
	n.process, n.exited = node.Process, exited
	return nil
}

type rpc func(context.Context, *grpc.ClientConn) error

// call makes one attempt as the administrator, on a new connection.
func (n *Node) call(limit time.Duration, call rpc) error {
	transport := insecure.NewCredentials()
	if n.cluster.tls != nil {
		transport = credentials.NewTLS(n.cluster.tls)
	}
	conn, err := grpc.NewClient("passthrough:///"+n.Address, grpc.WithTransportCredentials(transport), grpc.WithNoProxy())
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if n.cluster.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+n.cluster.token)
	}
	return call(ctx, conn)
}

// await repeats the call until it succeeds, or until the process exits.
func (n *Node) await(call rpc) (err error) {
	poll(func() bool {
		select {
		case <-n.exited:
			err = fmt.Errorf("the process has exited:\n%s", n.logTail())
			return true
		default:
			err = n.call(timeout/3, call)
			return err == nil
		}
	})
	if err != nil {
		return fmt.Errorf("node %d: %w", n.ID, err)
	}
	return nil
}

// read makes a linearizable read, which needs a quorum.
func read(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := kvv1.NewKvServiceClient(conn).GetRetention(ctx, &kvv1.GetRetentionRequest{})
	return err
}

func (n *Node) dataDir() string { return n.cluster.path(fmt.Sprint("node-", n.ID)) }

func (n *Node) logFile() string { return n.dataDir() + ".log" }

func (n *Node) logTail() []byte {
	log, _ := os.ReadFile(n.logFile())
	return log[max(0, len(log)-logTailBytes):]
}
