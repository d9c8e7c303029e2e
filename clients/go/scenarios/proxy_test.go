// A TCP proxy that refuses connections or loses responses.

package scenarios

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
)

type proxy struct {
	address string
	refuses atomic.Bool // New connections are closed at once.
	drops   atomic.Bool // Requests reach the node, and responses are discarded.

	mu    sync.Mutex
	conns []net.Conn
}

// startProxy returns a proxy that is set to refuse connections, or to forward them to the target.
func startProxy(t *testing.T, target string, refuses bool) *proxy {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	p := &proxy{address: listener.Addr().String()}
	p.refuses.Store(refuses)
	t.Cleanup(func() {
		listener.Close()
		p.reset()
	})
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go p.forward(near, target)
		}
	}()
	return p
}

func (p *proxy) forward(near net.Conn, target string) {
	defer near.Close()
	if p.refuses.Load() {
		return
	}
	far, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	p.mu.Lock()
	p.conns = append(p.conns, near)
	p.mu.Unlock()
	go func() {
		io.Copy(far, near)
		far.Close()
	}()
	for buffer := make([]byte, 1<<16); ; {
		n, err := far.Read(buffer)
		if err != nil {
			return
		}
		if !p.drops.Load() {
			near.Write(buffer[:n])
		}
	}
}

// reset breaks the connections. New ones get their responses.
func (p *proxy) reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.conns {
		conn.Close()
	}
	p.conns = nil
	p.drops.Store(false)
}
