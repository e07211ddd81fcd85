//go:build chaos

package chaos

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// network connects the nodes, which are numbered from 0, and can inject faults between them. It does not affect the
// connections of clients.
type network interface {
	String() string
	// placement returns where a node runs.
	placement(node int) placement
	// cut silently drops everything that one node sends to another, without resetting or closing connections. join
	// undoes it.
	cut(from, to int) error
	join(from, to int) error
	// limit sets a node's bandwidth in bytes per second; 0 means unlimited.
	limit(node, bytesPerSecond int) error
}

// placement describes where a node runs.
type placement struct {
	// host is the address on which the node listens.
	host string
	// wrapper is the command prefix that runs the node there.
	wrapper []string
	// dials maps the gRPC addresses of other nodes to the addresses to dial instead.
	dials map[string]string
}

// A network that sees individual connections can also implement these interfaces.
type (
	// delayer delays everything that one node sends to another.
	delayer interface {
		delay(from, to int, delay time.Duration) error
	}
	// forgetter permanently drops the traffic of the current connections between two nodes, while new connections
	// work. Both ends are left with a half-open socket.
	forgetter interface{ forget(a, b int) error }
)

// newNetwork returns the requested network, or the best one that the machine
// allows. servers are the gRPC addresses that the nodes would have on loopback.
func newNetwork(t testing.TB, kind string, servers []string) network {
	t.Helper()
	if kind == "auto" || kind == "namespaces" {
		n, err := newNamespaces(t, len(servers))
		if err == nil {
			return n
		}
		if kind == "namespaces" {
			t.Fatalf("network namespaces: %v", err)
		}
		t.Logf("SKIPPED network namespaces: %v; using TCP proxies, so gossip is not affected by faults", err)
	}
	return newProxies(t, servers)
}

// run runs a system command.
func run(line string) error {
	words := strings.Fields(line)
	out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", line, err, strings.TrimSpace(string(out)))
	}
	return nil
}
