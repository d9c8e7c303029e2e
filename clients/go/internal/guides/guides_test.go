// Package guides runs the Go examples of the documentation. It has only this test.
//
// All blocks marked `go` become one test program, in a new module that imports the client as the guide
// shows. A block is one of these:
//
//   - Statements, which get ctx and client, and may return an error.
//   - A whole program, whose main is called.
//   - A test.
//
// A comment after fmt.Println(...) is the line that it must print. The blocks share one cluster, and run
// in the order of their pages.
package guides

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"quorate.example/client/quoratetest"
)

const (
	module = "../.."
	root   = module + "/../.."
	// The examples of the guide to permissions run as the user that it creates.
	asTenant = "_operations_security_"
)

var (
	blocks     = regexp.MustCompile("(?ms)^```go\n(.*?)^```$")
	printed    = regexp.MustCompile(`(?m)fmt\.Println\(.*\) +// (.*)$`)
	statements = regexp.MustCompile("(?s)```sql\n(.*?)```")
	setup      = regexp.MustCompile(`(?m)^go mod edit .*$`)
)

// The guides that must have an example.
var guides = []string{"config", "discovery", "election", "event", "go", "group", "kv", "lock", "session", "sql", "sql-views", "transaction"}

// A block needs no imports for these. MODULE is the client's path.
var imports = map[string]string{
	"context": "context", "errors": "errors", "fmt": "fmt", "testing": "testing", "time": "time",
	"quorate": "MODULE", "quoratetest": "MODULE/quoratetest",
}

// The frame of a block of statements. The verbs are its name and its text.
const frame = `func %[1]s(ctx context.Context, client *quorate.Client) error {
%[2]s
	return nil
}

func run_%[1]s() {
	client, err := quorate.FromEnv()
	if err == nil {
		defer client.Close()
		err = %[1]s(context.Background(), client)
	}
	if err != nil {
		fmt.Println("error:", err)
	}
}
`

func TestTheExamplesOfThePagesPrintWhatTheirCommentsShow(t *testing.T) {
	project := t.TempDir()
	path := strings.Fields(read(t, module+"/go.mod"))[1]
	for _, page := range pages(t) {
		text := read(t, filepath.Join(root, page))
		for _, at := range blocks.FindAllStringSubmatchIndex(text, -1) {
			line := 1 + strings.Count(text[:at[2]], "\n")
			name := fmt.Sprintf("%s_line%04d", strings.NewReplacer("/", "_", "-", "_", ".md", "").Replace(page), line)
			write(t, filepath.Join(project, name+"_test.go"), source(strings.ToLower(name), text[at[2]:at[3]], path))
		}
	}
	for _, guide := range guides {
		if !blocks.MatchString(read(t, root+"/docs/guides/"+guide+".md")) {
			t.Errorf("the guide %s has no Go example", guide)
		}
	}

	checkout, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	// With the client's requirements and checksums, the build needs no network.
	write(t, project+"/go.mod", strings.Replace(read(t, module+"/go.mod"), path, "example.com/shop", 1))
	write(t, project+"/go.sum", read(t, module+"/go.sum"))
	run(t, project, append(os.Environ(), "QUORATE_SOURCE="+checkout), "sh", "-c", setup.FindString(read(t, root+"/docs/guides/go.md")))
	run(t, project, nil, "go", "test", "-race", "-vet=off", "-c", "-o", "examples")

	cluster := quoratetest.Start(t, quoratetest.WithNodes(1))
	// The example of a lookup reads the view that its page creates first.
	cluster.Run("sql", "-e", statements.FindStringSubmatch(read(t, root+"/docs/guides/sql-views.md"))[1])
	env := append(cluster.Env(), "QUORATE_PROGRAM="+os.Getenv("QUORATE_PROGRAM"))
	t.Log(run(t, project, env, "./examples", "-test.v", "-test.timeout=5m", "-test.skip="+asTenant))

	cluster = quoratetest.Start(t, quoratetest.WithNodes(1), quoratetest.WithPermissions())
	cluster.Run("namespace", "create", "shop")
	cluster.Run("user", "create", "shop/web", "--role", "shop/writer")
	write(t, project+"/web.token", cluster.Run("token", "create", "shop/web"))
	env = append(cluster.Env(), "QUORATE_TOKEN_FILE=web.token")
	if output := run(t, project, env, "./examples", "-test.v", "-test.run="+asTenant); !strings.Contains(output, "--- PASS") {
		t.Errorf("no example matches %s:\n%s", asTenant, output)
	}
}

// source returns the test file for a block. The client has the module path.
func source(name, block, path string) string {
	// Go runs a function as an example only if it has this comment.
	example := fmt.Sprintf("\nfunc Example_%[1]s() {\n\trun_%[1]s()\n\t// Output:\n", name)
	for _, line := range printed.FindAllStringSubmatch(block, -1) {
		example += "\t// " + line[1] + "\n"
	}
	example += "}\n"

	switch {
	case strings.HasPrefix(block, "package main\n"):
		return strings.Replace(block, "func main()", "func run_"+name+"()", 1) + example
	case !strings.HasPrefix(block, "func Test"):
		block = fmt.Sprintf(frame, name, block) + example
	}
	header := "package main\n"
	code := regexp.MustCompile(`// .*`).ReplaceAllString(block, "")
	for name, imported := range imports {
		if regexp.MustCompile(`\b` + name + `\.[A-Z]`).MatchString(code) {
			header += fmt.Sprintf("import %s %q\n", name, strings.Replace(imported, "MODULE", path, 1))
		}
	}
	return header + block
}

// pages returns the pages whose Go is for this client. The others are about etcd's.
func pages(t *testing.T) []string {
	found := []string{"README.md"}
	err := fs.WalkDir(os.DirFS(root), "docs", func(path string, _ fs.DirEntry, err error) error {
		if filepath.Ext(path) == ".md" && filepath.Base(path) != "etcd.md" {
			found = append(found, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func run(t *testing.T, dir string, env []string, args ...string) string {
	t.Helper()
	command := exec.Command(args[0], args[1:]...)
	command.Dir, command.Env = dir, env
	output, err := command.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, output)
	}
	return string(output)
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
