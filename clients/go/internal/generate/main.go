// Generate writes the stubs in pb/ and the table in rules_gen.go from the protos. It needs no protoc.
// It is a module of its own, so that the client does not depend on a compiler. In clients/go, run:
//
//	go -C internal/generate run .           # writes the files
//	go -C internal/generate run . --check   # fails if one is stale
//
// The client's go.mod decides the module's path. To move the module, change it there and run this
// program: it also rewrites the path in the imports, the protos, the pages and the tests of the checkout.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"go/format"
	"io/fs"
	"log"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/pluginpb"
)

const (
	root     = "../.."
	checkout = root + "/../.."
	protos   = checkout + "/proto"
	table    = "rules_gen.go"
)

// The areas that get stubs: those that the client uses or imports, and those that administer a cluster.
var areas = []string{
	"auth", "cluster", "config", "discovery", "election", "event", "group", "kv", "lab", "lock",
	"options", "session", "sql", "transaction",
}

// files has the contents of files by their paths in the client's module.
type files map[string][]byte

func main() {
	log.SetFlags(0)
	check := flag.Bool("check", false, "write nothing, and fail if a file is stale")
	flag.Parse()
	if err := run(*check); err != nil {
		log.Fatal(err)
	}
}

func run(check bool) error {
	old, err := read()
	if err != nil {
		return err
	}
	module := find(`(?m)^module (\S+)`, old["go.mod"])
	if module == "" {
		return errors.New("go.mod names no module")
	}
	// The stubs embed the protos, so those move first.
	if previous := find(`(?m)^// Module: (\S+)`, old[table]); previous != "" && previous != module && !check {
		if err := move(previous, module); err != nil {
			return err
		}
	}
	wanted, err := generate(module)
	if err != nil {
		return err
	}
	wanted["go.mod"] = old["go.mod"]
	all := maps.Clone(old)
	maps.Copy(all, wanted)
	stale := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(path string) bool {
		return bytes.Equal(old[path], wanted[path])
	})
	if check && len(stale) > 0 {
		return fmt.Errorf("stale files: %s; in clients/go, run `go -C internal/generate run .`", strings.Join(stale, ", "))
	}
	for _, path := range stale {
		if err := write(filepath.Join(root, path), wanted[path]); err != nil {
			return err
		}
	}
	return nil
}

// read returns go.mod and the generated files of the client.
func read() (files, error) {
	found, tree := files{}, os.DirFS(root)
	err := fs.WalkDir(tree, ".", func(path string, _ fs.DirEntry, err error) error {
		if err == nil && (path == "go.mod" || path == table || strings.HasSuffix(path, ".pb.go")) {
			found[path], err = fs.ReadFile(tree, path)
		}
		return err
	})
	return found, err
}

// write removes the file if text is nil.
func write(path string, text []byte) error {
	if text == nil {
		return os.Remove(path)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o666)
}

func find(pattern string, text []byte) string {
	if match := regexp.MustCompile(pattern).FindSubmatch(text); match != nil {
		return string(match[1])
	}
	return ""
}

// move replaces the module's path in all sources and pages of the checkout.
func move(from, to string) error {
	search := exec.Command("git", "grep", "--untracked", "-lzF", from, "--", "*.go", "*.md", "*.proto", "*.rs", ":!*.pb.go")
	search.Dir, search.Stderr = checkout, os.Stderr
	found, err := search.Output()
	if err != nil {
		return fmt.Errorf("git grep: %w", err)
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(string(found), "\x00"), "\x00") {
		path := filepath.Join(checkout, name)
		text, err := os.ReadFile(path)
		text = bytes.ReplaceAll(text, []byte(from), []byte(to))
		if err == nil && filepath.Ext(path) == ".go" {
			text, err = format.Source(text)
		}
		if err == nil {
			err = write(path, text)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	log.Print("the protos have changed; renew the code for Rust and Python too, as CONTRIBUTING.md shows")
	return nil
}

func generate(module string) (files, error) {
	request := &pluginpb.CodeGeneratorRequest{}
	parameter := "module=" + module
	for _, area := range areas {
		path := fmt.Sprintf("quorate/%s/v1/%[1]s.proto", area)
		request.FileToGenerate = append(request.FileToGenerate, path)
		parameter += fmt.Sprintf(",M%s=%s/pb/%s/v1;%[3]sv1", path, module, area)
	}
	request.Parameter = &parameter
	compiler := protocompile.Compiler{
		Resolver:       protocompile.WithStandardImports(&protocompile.SourceResolver{ImportPaths: []string{protos}}),
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	paths := append([]string{"quorate/command/v1/command.proto"}, request.FileToGenerate...)
	compiled, err := compiler.Compile(context.Background(), paths...)
	if err != nil {
		return nil, err
	}
	var public []protoreflect.FileDescriptor
	for _, file := range compiled[1:] {
		public = append(public, file)
		include(request, file)
	}
	generated := files{}
	for _, plugin := range []string{"protoc-gen-go", "protoc-gen-go-grpc"} {
		if err := runPlugin(plugin, request, generated); err != nil {
			return nil, fmt.Errorf("%s: %w", plugin, err)
		}
	}
	generated[table], err = rules(module, compiled[0].Enums().ByName("Reason"), public)
	return generated, err
}

// include adds a file after its imports, as plugins expect.
func include(request *pluginpb.CodeGeneratorRequest, file protoreflect.FileDescriptor) {
	for _, included := range request.ProtoFile {
		if included.GetName() == file.Path() {
			return
		}
	}
	for i := range file.Imports().Len() {
		include(request, file.Imports().Get(i).FileDescriptor)
	}
	request.ProtoFile = append(request.ProtoFile, protodesc.ToFileDescriptorProto(file))
}

func runPlugin(name string, request *pluginpb.CodeGeneratorRequest, into files) error {
	input, err := proto.MarshalOptions{Deterministic: true}.Marshal(request)
	if err != nil {
		return err
	}
	plugin := exec.Command("go", "tool", name)
	plugin.Stdin, plugin.Stderr = bytes.NewReader(input), os.Stderr
	output, err := plugin.Output()
	if err != nil {
		return err
	}
	var response pluginpb.CodeGeneratorResponse
	if err := proto.Unmarshal(output, &response); err != nil {
		return err
	}
	if response.Error != nil {
		return errors.New(response.GetError())
	}
	for _, file := range response.File {
		into[file.GetName()] = []byte(file.GetContent())
	}
	return nil
}
