//go:build chaos

package chaos

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/crowd"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var crowdPort = flag.String("chaos.crowds", "", "run as a child of TestUnattended, and send crowds to this port")

// crowdSizes lists the crowds that come to each port, one after another, with their numbers of members. The replies to
// the slow readers would not fit in a node's memory. Larger crowds would mostly measure the machine's lack of cores.
var crowdSizes = map[port]map[string]int{
	redisPort: {"requests": 4, "slow": 150, "connections": 1000},
	etcdPort:  {"requests": 50, "slow": 100, "watchers": 200},
	goPort:    {"requests": 4, "replies": 60, "watchers": 100},
}

// crowdQueue sends the crowds of one incident after another. They must not overlap, because they use the same keys. The
// crowds run in a child process, so that they do not delay the probes and the checked clients. Only the test's goroutine
// may use the queue.
type crowdQueue struct {
	u *unattended
	// due lists the incidents whose crowds have not left yet.
	due []incident
	// child sends the crowds of due[0]. It is nil if they have not come yet.
	child     *processes.Command
	startedAt time.Duration
}

// tend reports the results of crowds that have left, and starts the next ones.
func (q *crowdQueue) tend() {
	if q.child != nil && !q.child.IsRunning() {
		q.wait()
	}
	if q.child != nil || len(q.due) == 0 {
		return
	}
	c, in := q.u.cluster, q.due[0]
	node := in.nodes[0]
	args := []string{"-chaos.crowds", string(in.port), c.RESP(node), c.Etcd(node), c.GRPC(node)}
	for _, i := range allExcept(q.u.script.nodesAt(in.at), node) {
		args = append(args, c.GRPC(i))
	}
	q.child, q.startedAt = processes.StartCommand(c.t, os.Args[0], args...), q.u.recording.now()
}

// wait waits for the child process, if there is one, and reports its results.
func (q *crowdQueue) wait() {
	if q.child == nil {
		return
	}
	u, in := q.u, q.due[0]
	stdout, stderr, code := q.child.Wait(time.Duration(len(crowdSizes[in.port])+1) * crowd.Timeout)
	q.child, q.due = nil, q.due[1:]
	u.recording.mark(string(crowdsCome), q.startedAt, u.recording.now()-q.startedAt, string(in.port))
	for line := range strings.Lines(stdout) {
		u.logEvent("crowd", u.names(in.nodes), strings.TrimSpace(line))
	}
	if code != 0 {
		u.problem("crowds at the %s port: %s", in.port, stderr)
	}
}

// runCrowds is the main function of the child process. addrs has the Redis and etcd addresses of one node, and then the
// gRPC addresses of all.
func runCrowds(p port, addrs []string) (exitCode int) {
	target := crowd.Target{RESP: addrs[0], OtherRESP: addrs[0], Etcd: addrs[1], Servers: addrs[2:], Patience: time.Minute}
	site, err := crowd.Open(context.Background(), target)
	for _, c := range crowd.At(string(p)) {
		if c.Size = crowdSizes[p][c.Name]; c.Size > 0 && err == nil {
			err = sendCrowd(site, c, string(p)+"/"+c.Name)
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// sendCrowd sends one crowd, and prints its outcomes. It accepts timeouts and unknown outcomes, because leaders change
// and replicas are damaged meanwhile. It accepts no wrong response.
func sendCrowd(site *crowd.Site, c crowd.Crowd, name string) error {
	if err := c.Prepare(site); err != nil {
		return fmt.Errorf("prepare %s: %w", name, err)
	}
	began := time.Now()
	outcomes, err := c.Visit(site)
	took := time.Since(began)
	v := c.Judge(site, outcomes)
	fmt.Printf("%s: %d served, %d refused, %d unclear in %.1f s", name, v.Served, len(v.Refused), len(v.Unclear), took.Seconds())
	if failures := append(v.Unclear, v.Refused...); len(failures) > 0 {
		fmt.Printf(", such as: %v", failures[0])
	}
	fmt.Println()
	if v.Served == 0 {
		err = errors.Join(err, errors.New("no client was served"))
	}
	if err := errors.Join(err, errors.Join(v.Wrong...), c.CleanUp(site)); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}
