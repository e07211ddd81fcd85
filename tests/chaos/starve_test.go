//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"syscall"
	"time"
)

// A starved node runs for starvedRun, and then stands still for starvedPause, as in a container that has used up its
// quota of CPU. That is far too short for an election, so only the verdict of the planner can move its leaderships.
const (
	starvedRun   = 50 * time.Millisecond
	starvedPause = 200 * time.Millisecond
)

// starvationSteps returns the steps that make a node slow for the length of an incident. It must lead no group by then.
func (u *unattended) starvationSteps(in incident) []step {
	node := in.nodes[0]
	var id uint64
	var end func()
	begin := func() error {
		id = u.cluster.ID(node)
		u.logEvent("leads", u.names(in.nodes), fmt.Sprint(u.groupsLedBy(id)))
		end = u.starve(node)
		return nil
	}
	check := func() error {
		defer end()
		if groups := u.groupsLedBy(id); len(groups) > 0 {
			return fmt.Errorf("%s has been slow for %v, and still leads the groups %v", u.names(in.nodes), in.length, groups)
		}
		return nil
	}
	return []step{{in.at, begin}, {in.at + in.length, check}}
}

// starve stops and continues a node's process until the returned function is called, or the test ends.
func (u *unattended) starve(node int) (end func()) {
	ctx, cancel := context.WithCancel(u.t.Context())
	process, ended := u.cluster.lastRun(node).Cmd.Process, make(chan struct{})
	go func() {
		defer close(ended)
		// A signal fails only if the node has exited, which judgeExit reports.
		for sleep(ctx, starvedRun) && process.Signal(syscall.SIGSTOP) == nil {
			sleep(ctx, starvedPause)
			_ = process.Signal(syscall.SIGCONT)
		}
	}()
	return func() {
		cancel()
		<-ended
	}
}

func (u *unattended) groupsLedBy(id uint64) (groups []uint64) {
	for _, g := range u.cluster.Status().Groups {
		if g.LeaderNode == id {
			groups = append(groups, g.Id)
		}
	}
	return groups
}
