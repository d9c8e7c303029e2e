// Faults of nodes, and their repair.
// Signals kill and freeze a node; its laboratory service drops the messages of its peers.

package quoratetest

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	clusterv1 "quorate.example/client/pb/cluster/v1"
	labv1 "quorate.example/client/pb/lab/v1"
)

// isolationMax is the lease of the link faults of an isolated node.
const isolationMax = 10 * time.Minute

// Leader waits until a node leads that is neither frozen nor isolated, and returns it.
func (c *Cluster) Leader() *Node {
	var leader *Node
	found := poll(func() bool {
		for _, leader = range c.nodes {
			if leader.leads() {
				return true
			}
		}
		return false
	})
	if !found {
		c.check(errors.New("no node leads; heal a majority of the nodes"))
	}
	return leader
}

func (n *Node) leads() bool {
	if n.process == nil || n.isFrozen || n.isIsolated {
		return false
	}
	var status *clusterv1.StatusResponse
	err := n.call(5*time.Second, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		if err = read(ctx, conn); err == nil {
			status, err = clusterv1.NewClusterServiceClient(conn).Status(ctx, &clusterv1.StatusRequest{})
		}
		return err
	})
	return err == nil && status.GetLeaderId() == n.ID
}

// Kill ends the node with SIGKILL, and waits until it has exited.
func (c *Cluster) Kill(node *Node) {
	if node.process != nil {
		node.process.Kill()
		<-node.exited
	}
	node.process, node.isFrozen, node.isIsolated = nil, false, false
}

// Restart kills the node if it runs, starts it with its data, and waits until it responds.
// It does not wait for a quorum.
func (c *Cluster) Restart(node *Node) {
	c.Kill(node)
	c.check(node.spawn())
	c.check(node.await(func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := clusterv1.NewClusterServiceClient(conn).Status(ctx, &clusterv1.StatusRequest{})
		return err
	}))
}

// Freeze stops the node with SIGSTOP: its connections stay open, and nothing responds.
func (c *Cluster) Freeze(node *Node) { c.check(node.setFrozen(true)) }

// Resume continues a frozen node.
func (c *Cluster) Resume(node *Node) { c.check(node.setFrozen(false)) }

func (n *Node) setFrozen(isFrozen bool) error {
	if n.process == nil {
		return fmt.Errorf("node %d is killed; restart it first", n.ID)
	}
	n.isFrozen = isFrozen
	if isFrozen {
		return n.process.Signal(syscall.SIGSTOP)
	}
	return n.process.Signal(syscall.SIGCONT)
}

// Isolate drops all messages between the node and its peers until [Cluster.Heal], for at most
// 10 minutes. Clients still reach the node.
func (c *Cluster) Isolate(node *Node) {
	node.isIsolated = true
	c.check(node.await(func(ctx context.Context, conn *grpc.ClientConn) error {
		for _, peer := range c.nodes {
			if peer == node {
				continue
			}
			for _, direction := range []labv1.Direction{labv1.Direction_DIRECTION_TO_PEER, labv1.Direction_DIRECTION_FROM_PEER} {
				_, err := labv1.NewLabServiceClient(conn).AddLinkFault(ctx, &labv1.AddLinkFaultRequest{
					Fault: &labv1.LinkFault{PeerId: peer.ID, Direction: direction, Drop: 1},
					Lease: durationpb.New(isolationMax),
				})
				if err != nil {
					return err
				}
			}
		}
		return nil
	}))
}

// Heal ends all faults, starts the killed nodes, and waits until each node serves a read.
func (c *Cluster) Heal() { c.check(c.heal()) }

// heal passes the flags to the nodes that it starts.
func (c *Cluster) heal(flags ...string) error {
	for _, node := range c.nodes {
		if err := node.spawn(flags...); err != nil {
			return err
		}
		if node.isFrozen {
			if err := node.setFrozen(false); err != nil {
				return err
			}
		}
		if node.isIsolated {
			if err := node.await(clearLinkFaults); err != nil {
				return err
			}
			node.isIsolated = false
		}
	}
	for _, node := range c.nodes {
		if err := node.await(read); err != nil {
			return err
		}
	}
	return nil
}

func clearLinkFaults(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := labv1.NewLabServiceClient(conn).ClearLinkFaults(ctx, &labv1.ClearLinkFaultsRequest{})
	return err
}
