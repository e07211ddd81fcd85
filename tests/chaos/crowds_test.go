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

// crowdProcess is a child process that sends crowds.
type crowdProcess struct {
	*processes.Command
	incident incident
}

// startCrowds starts the child process for an incident. In the test's own process, a crowd would delay the probes and
// the checked clients.
func (u *unattended) startCrowds(in incident) *crowdProcess {
	c, node := u.cluster, in.nodes[0]
	args := []string{"-chaos.crowds", string(in.port), c.RESP(node), c.Etcd(node), c.GRPC(node)}
	for _, i := range allExcept(u.script.nodesAt(in.at), node) {
		args = append(args, c.GRPC(i))
	}
	return &crowdProcess{processes.StartCommand(c.t, os.Args[0], args...), in}
}

// endCrowds waits for a child process, and reports its results.
func (u *unattended) endCrowds(p *crowdProcess) {
	stdout, stderr, code := p.Wait(time.Duration(len(crowdSizes[p.incident.port])+1) * crowd.Timeout)
	u.recording.mark(string(crowdsCome), p.incident.at, u.recording.now()-p.incident.at, string(p.incident.port))
	for line := range strings.Lines(stdout) {
		u.logEvent("crowd", u.names(p.incident.nodes), strings.TrimSpace(line))
	}
	if code != 0 {
		u.problem("crowds at the %s port: %s", p.incident.port, stderr)
	}
}

// runCrowds is the main function of the child process. addrs has the Redis and etcd addresses of one node, and then the
// gRPC addresses of all.
func runCrowds(p port, addrs []string) (exitCode int) {
	site, err := crowd.Open(context.Background(), crowd.Target{RESP: addrs[0], OtherRESP: addrs[0], Etcd: addrs[1], Servers: addrs[2:]})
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
