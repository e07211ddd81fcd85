//go:build chaos

package chaos

import (
	"errors"
	"os"
	"strconv"
	"testing"
	"time"
)

// provisionTime is how long it takes to get a new machine for a lost one.
const provisionTime = 20 * time.Second

// supervisor restarts nodes as the systemd unit does, and starts an empty node for each machine that is lost. It never
// talks to the cluster. Only the test's goroutine may use it.
type supervisor struct {
	r    *runner
	unit map[string][]string
	// restartDelay is the unit's RestartSec.
	restartDelay time.Duration
	// running has the nodes whose process ran at the last call of tend.
	running map[int]bool
	// startAt has the nodes that wait to be started, and the time for each.
	startAt map[int]time.Time
}

func newSupervisor(t *testing.T, r *runner) *supervisor {
	s := &supervisor{r: r, unit: readUnit(t), running: make(map[int]bool), startAt: make(map[int]time.Time)}
	seconds, err := strconv.Atoi(s.unit["RestartSec"][0])
	if err != nil {
		t.Fatal(err)
	}
	s.restartDelay = time.Duration(seconds) * time.Second
	for _, i := range r.cluster.RunningNodes() {
		s.running[i] = true
	}
	return s
}

// tend notices the nodes that have exited, and starts those that are due.
func (s *supervisor) tend(t *testing.T) {
	c := s.r.cluster
	for i := range s.running {
		if c.IsRunning(i) {
			continue
		}
		delete(s.running, i)
		if restarts(t, s.unit, c.lastRun(i).Cmd.ProcessState) {
			s.startAt[i] = time.Now().Add(s.restartDelay)
		}
	}
	for i, at := range s.startAt {
		if time.Now().After(at) {
			delete(s.startAt, i)
			c.start(i)
			s.running[i] = true
			s.r.logEvent("started", c.Nodes[i].Name, "by the supervisor")
		}
	}
}

// loseMachine cuts a node off from its peers, and then destroys it and its disk. The spare starts after provisionTime.
func (s *supervisor) loseMachine(node, spare int, peers []int) error {
	delete(s.running, node)
	delete(s.startAt, node)
	s.startAt[spare] = time.Now().Add(provisionTime)
	lost := []int{node}
	return errors.Join(s.r.split(lost, peers), s.r.cluster.kill(lost), os.RemoveAll(s.r.cluster.Nodes[node].DataDir))
}
