//go:build process && long

package process

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// netns is an isolated network namespace with its own addresses and hosts file.
type netns struct {
	t  testing.TB
	ns string
}

func newNetns(t testing.TB) *netns {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("SKIPPED addresses beyond loopback: only root may make a network namespace")
	}
	network := &netns{t: t, ns: fmt.Sprintf("names-%d", os.Getpid())}
	network.run("ip", "netns", "add", network.ns)
	t.Cleanup(func() {
		network.run("ip", "netns", "del", network.ns)
		os.RemoveAll(network.etc())
	})
	if err := os.MkdirAll(network.etc(), 0o755); err != nil {
		t.Fatal(err)
	}
	network.write("resolv.conf", "nameserver 127.0.0.1\n") // no DNS server listens there
	network.write("hosts", "127.0.0.1 localhost\n")
	network.run("ip", "-n", network.ns, "link", "set", "lo", "up")
	network.run("ip", "-n", network.ns, "link", "add", "eth0", "type", "veth", "peer", "name", "eth1")
	network.run("ip", "-n", network.ns, "link", "set", "eth1", "up")
	network.run("ip", "-n", network.ns, "link", "set", "eth0", "up")
	return network
}

// etc returns the directory whose files replace those of /etc in the namespace.
func (l *netns) etc() string { return filepath.Join("/etc/netns", l.ns) }

func (l *netns) write(name, text string) {
	l.t.Helper()
	if err := os.WriteFile(filepath.Join(l.etc(), name), []byte(text), 0o644); err != nil {
		l.t.Fatal(err)
	}
}

func (l *netns) run(args ...string) {
	l.t.Helper()
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		l.t.Fatalf("%v: %v %s", args, err, out)
	}
}

// renumber gives the namespace new addresses in subnet, and maps the host names to them.
func (l *netns) renumber(subnet string, names ...string) {
	l.t.Helper()
	l.run("ip", "-n", l.ns, "addr", "flush", "dev", "eth0")
	text := "127.0.0.1 localhost\n127.0.1.1 debian\n"
	for i, name := range names {
		addr := fmt.Sprintf("%s.%d", subnet, i+1)
		l.run("ip", "-n", l.ns, "addr", "add", addr+"/24", "dev", "eth0")
		text += addr + " " + name + "\n"
	}
	l.write("hosts", text)
}

// wrap wraps a command line so that it runs in the namespace.
func (l *netns) wrap(line []string) []string {
	return append([]string{"ip", "netns", "exec", l.ns}, line...)
}

// cluster returns nodes that start in the namespace with the given flags. Only commands in the namespace can reach
// them.
func (l *netns) cluster(nodes int, flags func(i int) []string) *processes.Cluster {
	c := processes.New(l.t, nodes)
	c.Adjust = func(i int, line []string) []string {
		return l.wrap(append([]string{line[0], "start", "--name", c.Nodes[i].Name, "--data-dir", c.Nodes[i].DataDir, "--insecure"}, flags(i)...))
	}
	return c
}

func (l *netns) startCommand(args ...string) *processes.Command {
	l.t.Helper()
	line := l.wrap(append([]string{processes.ProductBinary(l.t)}, args...))
	return processes.StartCommand(l.t, line[0], line[1:]...)
}

func (l *netns) flotilla(args ...string) (stdout, stderr string, code int) {
	l.t.Helper()
	return l.startCommand(args...).Wait(wait.Deadline)
}

// TestNamesOutliveAddresses runs nodes under long host names, as a Kubernetes StatefulSet does. After a restart, all
// IP addresses have changed and none of the join addresses works.
func TestNamesOutliveAddresses(t *testing.T) {
	l := newNetns(t)
	var names []string
	for i := range 3 {
		names = append(names, fmt.Sprintf("flotilla-%d.flotilla.%s.svc.cluster.local", i, strings.Repeat("n", 63)))
	}
	l.renumber("10.77.1", names...)
	join := names[0] + ":7001," + names[1] + ":7101,nobody.example:7001"
	c := l.cluster(3, func(i int) []string {
		return []string{"--listen", fmt.Sprintf(":7%d00", i), "--advertise", names[i], "--join", join}
	})
	c.StartAll()
	for _, n := range processesOf(c) {
		n.WaitLine("waiting for init", wait.Deadline)
	}
	var inits []*processes.Command
	// Run init at all nodes at once.
	for i, name := range names {
		inits = append(inits, l.startCommand("init", "--server", fmt.Sprintf("%s:7%d00", name, i), "--shards", "16", "--groups", "2"))
	}
	clusterID, refusals := "", []string(nil)
	for _, command := range inits {
		if out, stderr, code := command.Wait(wait.Deadline); code == 0 {
			clusterID += strings.TrimSpace(strings.TrimPrefix(out, "cluster "))
		} else {
			refusals = append(refusals, stderr)
		}
	}
	for _, refusal := range refusals {
		if !strings.Contains(refusal, clusterID) {
			t.Errorf("a refusal that does not name cluster %s: %s", clusterID, refusal)
		}
	}
	if len(refusals) != 2 {
		t.Fatalf("want exactly one init to succeed; the created clusters are: %s", clusterID)
	}
	for i := range c.Nodes {
		c.WaitReady(i)
	}
	servers := "--server=" + names[0] + ":7000," + names[2] + ":7200"
	if _, stderr, code := l.flotilla("put", "key", "value", servers); code != 0 {
		t.Fatal(stderr)
	}
	c.KillAll()
	l.renumber("10.77.2", names...)
	join = "10.77.1.1:7001,nobody.example:7001"
	c.StartAll()
	for i := range c.Nodes {
		c.WaitReady(i)
	}
	if out, stderr, code := l.flotilla("get", "key", servers); code != 0 || out != "value" {
		t.Errorf("get after all addresses have changed: %q %s", out, stderr)
	}
}

// TestAllAddresses checks that a node that listens on a wildcard address or a host name advertises an address that
// others can reach. A node must refuse to advertise a host name that its own hosts file maps to loopback.
func TestAllAddresses(t *testing.T) {
	l := newNetns(t)
	l.renumber("10.77.1", "a", "b")
	listen := []string{"0.0.0.0:7000", ":7010", "[::]:7020", "a:7030", "debian:7100"}
	const loopbackNode = 4
	c := l.cluster(len(listen), func(i int) []string { return []string{"--listen", listen[i], "--join", "10.77.1.1:7001"} })
	for i := range loopbackNode {
		port, want := 7000+10*i, "10.77.1.1"
		c.Start(i)
		c.Process(i).WaitLine(fmt.Sprintf("grpc %s:%d  gossip %s:%d  resp %s:%d  http %s:%d", want, port, want, port+1, want, port+2, want, port+3), wait.Deadline)
		if i == 0 {
			if _, stderr, code := l.flotilla("init", "--server", "a:7000", "--replicas", "1", "--groups", "1"); code != 0 {
				t.Fatal(stderr)
			}
		}
		c.WaitReady(i)
	}
	if _, stderr, code := l.flotilla("start", "--name", "open", "--data-dir", t.TempDir(), "--listen", "a:7100"); code != 1 || !strings.Contains(stderr, "a:7100 (10.77.1.1:7100) is beyond loopback") {
		t.Errorf("starting on a name beyond loopback: exit %d, want a refusal: %s", code, stderr)
	}
	c.Start(loopbackNode)
	refusedNode := c.Process(loopbackNode)
	if code := refusedNode.WaitExit(wait.Deadline); code != 1 || !strings.Contains(refusedNode.Tail(5), "--advertise debian") {
		t.Errorf("a node whose name resolves to loopback exited with %d, want 1 and advice about --advertise:\n%s", code, refusedNode.Tail(5))
	}
}

// TestAllAddressesWithTLS checks that a node with TLS and a gossip key may listen beyond loopback without --insecure,
// and does not warn.
func TestAllAddressesWithTLS(t *testing.T) {
	l, c := newNetns(t), newTLSCluster(t, tlstest.NewCA(t, "ca"))
	addTLSFlags := c.Adjust
	c.Adjust = func(i int, line []string) []string {
		return l.wrap(append(addTLSFlags(i, line), "--listen", fmt.Sprint("0.0.0.0:", c.Nodes[i].Port), "--advertise", "127.0.0.1"))
	}
	c.Start(0)
	c.Process(0).WaitLine("flotilla: waiting for init", wait.Deadline)
	if log := c.Process(0).Tail(100); strings.Contains(log, "WARN") {
		t.Errorf("a warning, though all ports are protected:\n%s", log)
	}
	c.Stop(0)
}
