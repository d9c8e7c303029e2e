// Ports that the system chooses before the nodes start.
// Each node must know the addresses of its peers, and keep its own across restarts.

package quoratetest

import (
	"fmt"
	"runtime"
	"syscall"
)

// ports holds sockets that are bound and do not listen, so that no other process gets their ports.
type ports struct{ sockets []int }

// reserve returns a free address on loopback.
func (p *ports) reserve() (string, error) {
	// The lock keeps a concurrent child process from inheriting the socket.
	syscall.ForkLock.RLock()
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(socket)
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return "", err
	}
	p.sockets = append(p.sockets, socket)
	if err := syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		return "", err
	}
	if err := syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		return "", err
	}
	address, err := syscall.Getsockname(socket)
	if err != nil {
		return "", err
	}
	return fmt.Sprint("127.0.0.1:", address.(*syscall.SockaddrInet4).Port), nil
}

// share lets the nodes listen. Only Linux allows that while the ports stay reserved.
func (p *ports) share() {
	if runtime.GOOS != "linux" {
		p.release()
	}
}

func (p *ports) release() {
	for _, socket := range p.sockets {
		syscall.Close(socket)
	}
	p.sockets = nil
}
