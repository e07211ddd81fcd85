package client_test

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// nodesOnly makes the test binary run only the nodes that the examples connect to.
const nodesOnly = "FLOTILLA_EXAMPLE_NODES"

// TestMain starts these nodes if an example is to run. They run in a process of their own, because
// some tests count goroutines.
func TestMain(m *testing.M) {
	flag.Parse()
	switch {
	case os.Getenv(nodesOnly) != "":
		runNodes()
	case runsExamples(flag.Lookup("test.run").Value.String()):
		stop := startNodes()
		code := m.Run()
		stop()
		os.Exit(code)
	default:
		os.Exit(m.Run())
	}
}

// startNodes starts the process and sets the environment variables of the examples.
func startNodes() (stop func()) {
	command := exec.Command(must(os.Executable()))
	command.Env = append(os.Environ(), nodesOnly+"=1")
	command.Stderr = os.Stderr
	in, out := must(command.StdinPipe()), must(command.StdoutPipe())
	check(command.Start())
	var names []string
	lines := bufio.NewScanner(out)
	for lines.Scan() && lines.Text() != "" {
		name, value, _ := strings.Cut(lines.Text(), "=")
		check(os.Setenv(name, value))
		names = append(names, name)
	}
	return func() {
		for _, name := range names { // a later test must start its own nodes
			check(os.Unsetenv(name))
		}
		check(in.Close())
		check(command.Wait())
	}
}

// runNodes runs two clusters of one node, of which one uses TLS. It prints the environment variables
// for the examples, and ends when its input does.
func runNodes() {
	dir := must(os.MkdirTemp("", "flotilla-examples-"))
	defer os.RemoveAll(dir)
	ca := tlstest.NewCA(setup{}, "examples")
	pair := ca.Node(setup{}, "127.0.0.1")
	paths := tlsfiles.Paths{CA: filepath.Join(dir, "ca.pem"), Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem")}
	for path, content := range map[string][]byte{paths.CA: ca.PEM, paths.Cert: pair.Cert, paths.Key: pair.Key} {
		check(os.WriteFile(path, content, 0o600))
	}
	var nodes [2]*node.Node
	var started sync.WaitGroup
	for i, tls := range []tlsfiles.Paths{{}, paths} {
		started.Go(func() { nodes[i] = startNode(filepath.Join(dir, fmt.Sprint(i)), tls) })
	}
	started.Wait()
	fmt.Printf("FLOTILLA_SERVER=%s\nFLOTILLA_TLS_SERVER=%s\n", nodes[0].Addresses().GRPC, nodes[1].Addresses().GRPC)
	fmt.Printf("FLOTILLA_TLS_CA=%s\nFLOTILLA_TLS_CERT=%s\nFLOTILLA_TLS_KEY=%s\n\n", paths.CA, paths.Cert, paths.Key)
	io.Copy(io.Discard, os.Stdin)
	for _, n := range nodes {
		check(n.Stop(context.Background()))
	}
}

// runsExamples reports whether the flag -run selects an example. Other runs, such as those of
// fuzz workers, do not wait for nodes.
func runsExamples(run string) bool {
	files, _ := filepath.Glob("example*_test.go")
	if len(files) == 0 {
		return true // a test binary that was copied elsewhere
	}
	var source []byte
	for _, file := range files {
		source = append(source, must(os.ReadFile(file))...)
	}
	pattern, _, _ := strings.Cut(run, "/")
	selected, err := regexp.Compile(pattern)
	if err != nil {
		return false // the testing package reports it
	}
	for _, found := range regexp.MustCompile(`(?m)^func (Example\w*)`).FindAllSubmatch(source, -1) {
		if selected.Match(found[1]) {
			return true
		}
	}
	return false
}

// startNode starts a cluster of one node on free ports.
func startNode(dir string, tls tlsfiles.Paths) *node.Node {
	const free = "127.0.0.1:0"
	n := must(node.Start(node.Options{Name: "n1", DataDir: dir, Listen: free, GossipListen: free, RespListen: free, HTTPListen: free, TLS: tls}))
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	check(n.Init(ctx, 16, 1, 2))
	check(n.WaitReady(ctx, func(string) {}))
	return n
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// setup is a testing.TB for code that runs before all tests.
type setup struct{ testing.TB }

func (setup) Helper()           {}
func (setup) Fatal(args ...any) { panic(fmt.Sprint(args...)) }
