package quoratetest

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestARestoreKeepsTLSAndPermissions(t *testing.T) {
	cluster := Start(t, WithNodes(1), WithTLS(), WithPermissions())
	cluster.Run("kv", "put", "key", "kept")
	backup := cluster.Backup()
	cluster.Run("kv", "put", "key", "lost")
	cluster.Restore(backup)
	cluster.Restart(cluster.Leader())
	if got := cluster.Run("kv", "get", "key"); got != "kept" {
		t.Errorf("the value is %q, want that of the backup", got)
	}
	if got := cluster.Run("auth", "status"); !strings.Contains(got, "enforce") {
		t.Errorf("permissions are not enforced:\n%s", got)
	}
}

func TestANodeDoesNotOutliveAKilledTest(t *testing.T) {
	if os.Getenv("QUORATETEST_CHILD") != "" {
		cluster := Start(t, WithNodes(1))
		cluster.Freeze(cluster.Leader())
		fmt.Println(cluster.Endpoints()[0])
		io.Copy(io.Discard, os.Stdin)
		return
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), "QUORATETEST_CHILD=1", "TMPDIR="+t.TempDir())
	if _, err := child.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	output, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	address, _ := bufio.NewReader(output).ReadString('\n')
	conn, err := net.Dial("tcp", strings.TrimSpace(address))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	child.Process.Kill()
	child.Wait()
	// A frozen node closes no connection until it dies.
	closed := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, conn)
		closed <- err
	}()
	Eventually(t, "the node has died", func() bool { return len(closed) > 0 })
}
