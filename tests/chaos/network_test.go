//go:build chaos

package chaos

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// network connects the nodes, which are numbered from 0, and can cause faults
// between them. Connections of clients are not affected.
type network interface {
	String() string
	// place returns where a node runs.
	place(node int) place
	// cut silently drops everything that one node sends to another, without a
	// reset or end of a connection. join ends it.
	cut(from, to int) error
	join(from, to int) error
	// limit sets a node's bandwidth in bytes per second; 0 means unlimited.
	limit(node, bytesPerSecond int) error
}

// place is where a node runs: the host on which it listens, the words before its
// command line, and the addresses to dial instead of other nodes' gRPC addresses.
type place struct {
	host  string
	under []string
	dials map[string]string
}

// Networks that see each connection can do more.
type (
	// delayer delays everything that one node sends to another.
	delayer interface {
		delay(from, to int, by time.Duration) error
	}
	// forgetter drops the current connections between two nodes for good, while
	// new ones work. Both ends keep a socket without a peer.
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
