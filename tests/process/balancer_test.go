//go:build process

package process

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// balancer is a TCP load balancer in front of the Redis ports of a cluster. It connects each client to the node with
// the fewest connections. It records how long clients wait for replies, and which jobs the clients of TestJobs have sent
// to their queues.
type balancer struct {
	addr string
	// nodes holds the Redis address of each node.
	nodes []string

	// mu guards the fields below.
	mu sync.Mutex
	// isUp is set when a node reports that it is ready, and cleared when it is unreachable.
	isUp []bool
	// clients counts the connections to each node.
	clients []int
	// sendsByJob counts how often clients have sent each job.
	sendsByJob  map[string]int
	longestWait time.Duration
	// slowCommands describes the commands that took longer than jobWaitMax.
	slowCommands []string
}

func startBalancer(t *testing.T, c *processes.Cluster) *balancer {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	b := &balancer{addr: listener.Addr().String(), isUp: make([]bool, len(c.Nodes)), clients: make([]int, len(c.Nodes)), sendsByJob: make(map[string]int)}
	for i := range c.Nodes {
		b.nodes = append(b.nodes, c.RESP(i))
		go b.pollReadiness(t.Context(), i, c.HTTP(i))
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go b.serve(client)
		}
	}()
	// Until then the balancer closes all connections, and some libraries back off for seconds.
	wait.For(t, "the balancer has found a node", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return slices.Contains(b.isUp, true)
	})
	return b
}

// pollReadiness polls a node's readiness until ctx ends. A node that was ready stays up as long as it is reachable, even if it
// loses a leader.
func (b *balancer) pollReadiness(ctx context.Context, node int, httpAddr string) {
	for pause(ctx, 100*time.Millisecond) {
		response, err := http.Get("http://" + httpAddr + "/readyz")
		if err == nil {
			response.Body.Close()
		}
		if err != nil || response.StatusCode == http.StatusOK {
			b.setUp(node, err == nil)
		}
	}
}

func (b *balancer) setUp(node int, isUp bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isUp[node] = isUp
}

// serve relays between a client and a node until either closes the connection.
func (b *balancer) serve(client net.Conn) {
	defer client.Close()
	node, server := b.connect()
	if server == nil {
		return
	}
	defer b.releaseClient(node)
	defer server.Close()
	timer := &replyTimer{b: b}
	go func() {
		defer client.Close()
		io.Copy(client, io.TeeReader(server, timer))
		timer.Write(nil) // a closed connection also ends the client's wait
	}()
	in, out := bufio.NewReader(client), bufio.NewWriter(server)
	for {
		name, command, err := readCommand(in)
		if err != nil {
			return
		}
		timer.recordCommand(name, command)
		out.Write(command)
		if in.Buffered() == 0 && out.Flush() != nil {
			return
		}
	}
}

// connect dials the node with the fewest clients. The connection is nil if no node is up.
func (b *balancer) connect() (node int, server net.Conn) {
	for node = b.assignClient(); node >= 0; node = b.assignClient() {
		server, err := net.DialTimeout("tcp", b.nodes[node], time.Second)
		if err == nil {
			return node, server
		}
		b.releaseClient(node)
		b.setUp(node, false /* isUp */)
	}
	return node, nil
}

// assignClient assigns a client to the live node with the fewest clients, and returns that node. It returns -1 if no node is
// up.
func (b *balancer) assignClient() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	node := -1
	for i, clients := range b.clients {
		if b.isUp[i] && (node < 0 || clients < b.clients[node]) {
			node = i
		}
	}
	if node >= 0 {
		b.clients[node]++
	}
	return node
}

func (b *balancer) releaseClient(node int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clients[node]--
}

// replyTimer measures how long one client waits for its replies.
type replyTimer struct {
	b *balancer
	// pendingCommand is the name of the first non-blocking command since the last reply, or empty if there is none.
	pendingCommand string
	sentAt         time.Time
}

var jobName = regexp.MustCompile(`job-\d+\.`)

// pushCommands lists the commands that enqueue jobs. A client may resend one if it gets no reply.
var pushCommands = []string{"lpush", "rpush", "evalsha", "eval"}

func (t *replyTimer) recordCommand(name string, command []byte) {
	t.b.mu.Lock()
	defer t.b.mu.Unlock()
	if isBlocking := name[0] == 'b' || strings.HasPrefix(name, "xread"); t.pendingCommand == "" && !isBlocking {
		t.pendingCommand, t.sentAt = name, time.Now()
	}
	if slices.Contains(pushCommands, name) {
		for _, job := range slices.Compact(jobName.FindAllString(string(command), -1)) {
			t.b.sendsByJob[job]++
		}
	}
}

// Write receives each chunk of a reply, and records how long the client has waited for it.
func (t *replyTimer) Write(reply []byte) (int, error) {
	t.b.mu.Lock()
	defer t.b.mu.Unlock()
	if t.pendingCommand != "" {
		took := time.Since(t.sentAt)
		t.b.longestWait = max(t.b.longestWait, took)
		if took > jobWaitMax && len(t.b.slowCommands) < 20 {
			t.b.slowCommands = append(t.b.slowCommands, fmt.Sprintf("%s took %v until %s", t.pendingCommand, took, time.Now().UTC().Format(time.TimeOnly)))
		}
	}
	t.pendingCommand = ""
	return len(reply), nil
}

// wasResent reports whether a client has sent a job more than once.
func (b *balancer) wasResent(job string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.sendsByJob[job] > 1
}

// readCommand reads one command in the form that clients send: a RESP array of strings.
func readCommand(in *bufio.Reader) (name string, command []byte, err error) {
	n, command, err := readLength(in, nil, '*')
	for i := 0; i < n && err == nil; i++ {
		var size int
		if size, command, err = readLength(in, command, '$'); err != nil {
			break
		}
		word := make([]byte, size+len("\r\n"))
		_, err = io.ReadFull(in, word)
		command = append(command, word...)
		if i == 0 {
			name = strings.ToLower(string(word[:size]))
		}
	}
	return name, command, err
}

// readLength reads a line such as *3 or $5, and appends it to command.
func readLength(in *bufio.Reader, command []byte, kind byte) (int, []byte, error) {
	line, err := in.ReadString('\n')
	if err != nil {
		return 0, nil, err
	}
	n, err := strconv.Atoi(strings.TrimSpace(line[1:]))
	if line[0] != kind || err != nil || n < 0 {
		return 0, nil, fmt.Errorf("%q is not a length", line)
	}
	return n, append(command, line...), nil
}

// jobWaitMax is how long a client of TestJobs may wait for a reply.
const jobWaitMax = time.Second
