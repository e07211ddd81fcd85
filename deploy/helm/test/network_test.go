package test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/net/dns/dnsmessage"
)

// insideEnv is set in the process that has its own namespaces.
const insideEnv = "FLOTILLA_HELM_TEST_INSIDE"

// TestMain reruns the tests in new network, mount and process namespaces. This isolates the
// pods' network, and ensures that all child processes end with the tests.
func TestMain(m *testing.M) {
	if os.Getenv(insideEnv) != "" || obstacleToPods() != "" {
		os.Exit(m.Run())
	}
	// Pdeathsig kills the child when this thread exits, so keep the thread alive.
	runtime.LockOSThread()
	child := exec.Command("unshare", slices.Concat(unshareArgs, os.Args)...)
	child.Env = append(os.Environ(), insideEnv+"=1")
	child.Stdout, child.Stderr = os.Stdout, os.Stderr
	child.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := child.Run(); err != nil && child.ProcessState == nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(child.ProcessState.ExitCode())
}

// unshareArgs are the arguments of unshare for the tests.
var unshareArgs = []string{"--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"}

// obstacleToPods returns the reason why pods cannot run on this machine, or "".
func obstacleToPods() string {
	if os.Getuid() != 0 {
		return "only root may make namespaces"
	}
	for _, tool := range []string{"unshare", "nsenter", "setpriv", "ip", "mount"} {
		if _, err := exec.LookPath(tool); err != nil {
			return err.Error()
		}
	}
	if err := run(slices.Concat([]string{"unshare"}, unshareArgs, []string{"true"})...); err != nil {
		return err.Error()
	}
	return ""
}

func run(args ...string) error {
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// network connects the pods of a Kubernetes namespace, and resolves their names.
type network struct {
	// domain is the DNS suffix of the services.
	domain string

	// mu guards the fields below.
	mu sync.Mutex
	// allocated counts the addresses that were handed out.
	allocated int
	hosts     map[string][]net.IP
}

func newNetwork(t *testing.T, namespace string) *network {
	t.Helper()
	n := &network{domain: "." + namespace + ".svc.cluster.local", hosts: make(map[string][]net.IP)}
	resolver := filepath.Join(t.TempDir(), "resolv.conf")
	text := fmt.Sprintf("nameserver 10.244.0.1\nsearch %s svc.cluster.local cluster.local\noptions ndots:5\n", n.domain[1:])
	if err := os.WriteFile(resolver, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"ip link set lo up",
		// Fix the bridge's MAC address. Otherwise it changes as ports come and go, and pods lose
		// their DNS server.
		"ip link add pods address 02:00:00:00:00:01 type bridge",
		"ip addr add 10.244.0.1/16 dev pods",
		"ip link set pods up",
		"mount --bind " + resolver + " /etc/resolv.conf",
	} {
		if err := run(strings.Fields(line)...); err != nil {
			t.Fatal(err)
		}
	}
	conn, err := net.ListenPacket("udp", "10.244.0.1:53")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		conn.Close()
		for _, line := range []string{"umount /etc/resolv.conf", "ip link del pods"} {
			if err := run(strings.Fields(line)...); err != nil {
				t.Error(err)
			}
		}
	})
	go n.serveDNS(conn)
	return n
}

// allocateAddress returns an address that no pod has had.
func (n *network) allocateAddress() net.IP {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.allocated++
	return net.IPv4(10, 244, byte(1+n.allocated/250), byte(1+n.allocated%250)).To4()
}

// bridgePortCount numbers the bridge ports across all tests, because the kernel may still be removing a
// port after its test has ended.
var bridgePortCount atomic.Int64

// attach connects the network namespace of a process to the bridge.
func (n *network) attach(pid int, ip net.IP) error {
	port, nsenter := fmt.Sprintf("pod%d", bridgePortCount.Add(1)), fmt.Sprintf("nsenter --target %d --net ", pid)
	for _, line := range []string{
		fmt.Sprintf("ip link add %s type veth peer name eth0 netns %d", port, pid),
		fmt.Sprintf("ip link set %s master pods up", port),
		nsenter + fmt.Sprintf("ip addr add %s/16 dev eth0", ip),
		nsenter + "ip link set eth0 up",
		nsenter + "ip link set lo up",
		nsenter + "ip route add default via 10.244.0.1",
	} {
		if err := run(strings.Fields(line)...); err != nil {
			return err
		}
	}
	return nil
}

// set replaces the addresses of a name. Without addresses, it deletes the name.
func (n *network) set(name string, ips ...net.IP) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(ips) == 0 {
		delete(n.hosts, name+n.domain)
	} else {
		n.hosts[name+n.domain] = ips
	}
}

// serveDNS responds to DNS queries until conn is closed.
func (n *network) serveDNS(conn net.PacketConn) {
	buffer := make([]byte, 1500)
	for {
		size, from, err := conn.ReadFrom(buffer)
		if err != nil {
			return
		}
		if reply, err := n.reply(buffer[:size]); err == nil {
			// The client retries if this write fails.
			conn.WriteTo(reply, from)
		}
	}
}

func (n *network) reply(query []byte) ([]byte, error) {
	var p dnsmessage.Parser
	head, err := p.Start(query)
	if err != nil {
		return nil, err
	}
	q, err := p.Question()
	if err != nil {
		return nil, err
	}
	name := strings.TrimSuffix(strings.ToLower(q.Name.String()), ".")
	service, isSRVName := strings.CutPrefix(name, "_grpc._tcp.")
	n.mu.Lock()
	ips, known := n.hosts[service]
	// pods lists the targets for an SRV query.
	var pods []string
	for host := range n.hosts {
		if isSRVName && strings.HasSuffix(host, "."+service) {
			pods = append(pods, host+".")
		}
	}
	n.mu.Unlock()
	answer := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: head.ID, Response: true, Authoritative: true, RecursionDesired: head.RecursionDesired, RecursionAvailable: true},
		Questions: []dnsmessage.Question{q},
	}
	if !known {
		answer.RCode = dnsmessage.RCodeNameError
	}
	if q.Type == dnsmessage.TypeA {
		for _, ip := range ips {
			answer.Answers = append(answer.Answers, dnsmessage.Resource{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET, TTL: 5},
				Body:   &dnsmessage.AResource{A: [4]byte(ip.To4())},
			})
		}
	}
	if q.Type == dnsmessage.TypeSRV {
		for _, pod := range pods {
			target, err := dnsmessage.NewName(pod)
			if err != nil {
				return nil, err
			}
			answer.Answers = append(answer.Answers, dnsmessage.Resource{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Type: dnsmessage.TypeSRV, Class: dnsmessage.ClassINET, TTL: 5},
				Body:   &dnsmessage.SRVResource{Port: 7000, Target: target},
			})
		}
	}
	return answer.Pack()
}
