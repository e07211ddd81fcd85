package client_test

import (
	"bufio"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// nodesOnlyEnv is the environment variable that makes the test binary run only the nodes that the examples connect to.
const nodesOnlyEnv = "FLOTILLA_EXAMPLE_NODES"

// TestMain starts the nodes for the examples if any example will run. The nodes run in their own process, because
// some tests count goroutines.
func TestMain(m *testing.M) {
	flag.Parse()
	switch {
	case os.Getenv(nodesOnlyEnv) != "":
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

// startNodes starts the process with the nodes, and sets the environment variables of the examples.
func startNodes() (stop func()) {
	command := exec.Command(must(os.Executable()))
	command.Env = append(os.Environ(), nodesOnlyEnv+"=1")
	command.Stderr = os.Stderr
	stdin, stdout := must(command.StdinPipe()), must(command.StdoutPipe())
	panicOnError(command.Start())
	var names []string
	lines := bufio.NewScanner(stdout)
	for lines.Scan() && lines.Text() != "" {
		name, value, _ := strings.Cut(lines.Text(), "=")
		panicOnError(os.Setenv(name, value))
		names = append(names, name)
	}
	return func() {
		// A later test must start its own nodes.
		for _, name := range names {
			panicOnError(os.Unsetenv(name))
		}
		panicOnError(stdin.Close())
		panicOnError(command.Wait())
	}
}

// runNodes runs two single-node clusters, one of them with TLS. It prints the environment variables for the
// examples, and returns when its standard input is closed.
func runNodes() {
	t := new(cluster.Standalone)
	defer t.Close()
	ca, files := tlstest.NewCA(t, "examples"), tlstest.FilesIn(t.TempDir())
	files.Write(t, ca.Node(t, "127.0.0.1"), ca)
	plainCluster, tlsCluster := nodetest.OnLoopback(t), nodetest.OnLoopback(t)
	tlsCluster.Adjust = func(_ int, o *node.Options) { o.TLS = tlsfiles.Paths(files) }
	tlsCluster.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
	plainCluster.Bootstrap(1, cluster.Shape{Groups: 2})
	tlsCluster.Bootstrap(1, cluster.Shape{Groups: 2})
	fmt.Printf("FLOTILLA_SERVER=%s\nFLOTILLA_TLS_SERVER=%s\n", plainCluster.GRPC(0), tlsCluster.GRPC(0))
	fmt.Printf("FLOTILLA_TLS_CA=%s\nFLOTILLA_TLS_CERT=%s\nFLOTILLA_TLS_KEY=%s\n\n", files.CA, files.Cert, files.Key)
	io.Copy(io.Discard, os.Stdin)
}

// runsExamples reports whether the flag -run selects an example. Other runs, such as those of
// fuzz workers, do not wait for nodes.
func runsExamples(runFlag string) bool {
	files, _ := filepath.Glob("example*_test.go")
	if len(files) == 0 {
		// The test binary was copied elsewhere, so assume that examples run.
		return true
	}
	var source []byte
	for _, file := range files {
		source = append(source, must(os.ReadFile(file))...)
	}
	pattern, _, _ := strings.Cut(runFlag, "/")
	selector, err := regexp.Compile(pattern)
	if err != nil {
		// The testing package reports the invalid pattern.
		return false
	}
	for _, match := range regexp.MustCompile(`(?m)^func (Example\w*)`).FindAllSubmatch(source, -1) {
		if selector.Match(match[1]) {
			return true
		}
	}
	return false
}

func panicOnError(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	panicOnError(err)
	return v
}
