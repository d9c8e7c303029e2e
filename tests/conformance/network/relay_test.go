package network

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	roundTrip = 30 * time.Millisecond
	// The packets in flight from one node. More wait in its device, or are dropped there as by a router.
	packetsMax  = 4096
	packetBytes = 1500
)

// relay delays IP packets between nodes, because not every kernel has netem. Each node's host has a TUN device, and a
// route through it selects the delay. Unlike with a proxy, TCP itself sees the round trip, and open connections continue.
type relay struct {
	nodes   []*host
	devices []*os.File
	packets atomic.Int64
}

type packet struct {
	bytes []byte
	due   time.Time
}

func newRelay(t *testing.T, nodes []*host) *relay {
	r := &relay{nodes: nodes}
	for _, node := range nodes {
		require.NoError(t, node.Enter(func() error {
			device, err := openTUN("far")
			r.devices = append(r.devices, device)
			return err
		}), "the relay needs access to /dev/net/tun")
		node.IP("link set far up")
	}
	for _, device := range r.devices {
		t.Cleanup(func() { device.Close() })
		queue := make(chan packet, packetsMax)
		go receive(device, queue)
		go r.deliver(queue)
	}
	return r
}

func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	descriptor, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	// Go can poll the descriptor only once it has a device.
	err = unix.IoctlIfreq(descriptor, unix.TUNSETIFF, request)
	return os.NewFile(uintptr(descriptor), name), err
}

func receive(device *os.File, queue chan<- packet) {
	defer close(queue)
	for {
		bytes := make([]byte, packetBytes)
		length, err := device.Read(bytes)
		if err != nil {
			return // The test has ended.
		}
		if version := bytes[0] >> 4; version == 4 {
			queue <- packet{bytes[:length], time.Now().Add(roundTrip / 2)}
		}
	}
}

func (r *relay) deliver(queue <-chan packet) {
	for packet := range queue {
		time.Sleep(time.Until(packet.due))
		number := packet.bytes[18] // The third byte of the destination (RFC 791).
		if _, err := r.devices[number-1].Write(packet.bytes); err == nil {
			r.packets.Add(1)
		}
	}
}

// separate delays the packets between nodes of different regions, and no others.
func (r *relay) separate(regions ...[]*host) {
	for _, node := range r.nodes {
		commands := []string{"route flush dev far"}
		for _, region := range regions {
			for _, peer := range region {
				if !slices.Contains(region, node) {
					commands = append(commands, "route add "+peer.subnet()+" dev far")
				}
			}
		}
		node.IP(commands...)
	}
}

// separateAll gives each node a region of its own.
func (r *relay) separateAll() { r.separate(slices.Collect(slices.Chunk(r.nodes, 1))...) }

// shortestRoundTrip measures TCP's handshake between each pair of nodes. A busy machine can only make it longer.
func (r *relay) shortestRoundTrip(t *testing.T) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	var times []time.Duration
	for i, from := range r.nodes {
		for _, to := range r.nodes[:i] {
			began := time.Now()
			connection, err := from.dial(ctx, fmt.Sprintf("%s:%d", to.address(), cluster.PeerPort))
			require.NoError(t, err)
			times = append(times, time.Since(began))
			connection.Close()
		}
	}
	return slices.Min(times)
}
